"""`hearsay table`: prints or writes the results of runs and sweeps as a table for a paper."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.plot import Folders, Labels, Metric


def table(
    folders: Folders,
    x: Annotated[
        str,
        typer.Option(
            "--x",
            metavar="SETTING",
            help="A setting, such as `radio.snr_db`, whose values become the columns (default: a row "
            "for each condition).",
        ),
    ] = "",
    y: Metric = "",
    band: Annotated[
        str,
        typer.Option(
            metavar="seed|std",
            help="The number after ±: `seed` is half the 95 % confidence interval over seeds, `std` their "
            "standard deviation.",
        ),
    ] = "seed",
    label: Labels = None,
    target: Annotated[
        str | None,
        typer.Option(
            metavar="SCORE",
            help="Add the rounds, bytes, simulated time and energy until the score first reaches this value. "
            "They are given only if all seeds reach it (default: no target).",
        ),
    ] = None,
    against: Annotated[
        str,
        typer.Option(
            metavar="VARIANT",
            help="Add each row's difference from this variant or row, paired by seed (default: none).",
        ),
    ] = "",
    out: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="Output file: .txt, .tex for LaTeX with `booktabs`, or .csv with full precision and the "
            "tuned values (default: the terminal).",
        ),
    ] = None,
) -> None:
    """Tabulate the final results of runs and sweeps, averaged over seeds.

    The rows are the curves of `hearsay plot`. Notes give the number of seeds, the tuning, and the models and
    automatic choices that differ between rows. They name runs that failed, are missing, diverged or are
    invalid.

    Example: hearsay table runs/snr --x radio.snr_db --band std --out snr.tex
    """
    with report_errors():
        from hearsay.sweeps.analysis.means import read_means
        from hearsay.sweeps.analysis.table_formats import as_text, write_table

        means = read_means(folders, x=x, y=y, band=band, labels=label or (), target=target, against=against)
        if out is None:
            typer.echo(as_text(means), nl=False)
        else:
            write_table(means, out)
            typer.echo(f"{out}: {'; '.join([*means.notes, *means.curves.faults])}")
