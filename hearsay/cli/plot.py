"""`hearsay plot`: draws curves of runs and sweeps for a paper."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors

Folders = Annotated[
    list[Path],
    typer.Argument(
        metavar="DIR...",
        help="Folders of runs and sweeps, or a folder that holds them. For a part of a sweep, name run "
        "folders in its `points` folder.",
    ),
]
Metric = Annotated[
    str,
    typer.Option(
        "--y",
        metavar="METRIC",
        help="The quantity to show, as a mean over devices: a metric of the task, `loss` (local training "
        "loss), `consensus`, or another column of the exported `rounds` table (default: the score of the "
        "task). If a run evaluates the averaged model, its metrics are shown instead, except with "
        "`score_mean`. Tables, and plots over a setting, also take `score_worst`, `score_p10` and the totals "
        "`air_s`, `joules`, `joules_compute`, `joules_tx`, `joules_rx`, `joules_idle` and `joules_extra`.",
    ),
]
Labels = Annotated[
    list[str] | None,
    typer.Option(
        metavar="OLD=NEW",
        help="Rename a curve or a variant, as in `Ours=Proposed`; can be repeated (default: the names of "
        "the variants, or the settings that differ).",
    ),
]


def plot(
    folders: Folders,
    out: Annotated[
        Path,
        typer.Option(metavar="FIG.pdf", help="Output file: .pdf, .svg or .png."),
    ],
    x: Annotated[
        str,
        typer.Option(
            "--x",
            metavar="round|air_s|joules|bytes|tx_bytes|wall_s|SETTING",
            help="Horizontal axis: `round`, `air_s` (simulated time of the slowest device), `joules` (energy "
            "of all devices), `bytes` (passed to sockets by all devices), `tx_bytes` (transmitted by their "
            "radios) or `wall_s` (wall-clock time). With a setting, such as `radio.snr_db` or `codec.kind`, "
            "each run gives one point: its result.",
        ),
    ] = "round",
    y: Metric = "",
    band: Annotated[
        str,
        typer.Option(
            metavar="seed|std|device",
            help="Shaded band: `seed` is the 95 % confidence interval over seeds, `std` their standard "
            "deviation, `device` the range over the devices of all seeds.",
        ),
    ] = "seed",
    width: Annotated[
        str,
        typer.Option(
            metavar="column|page",
            help="Figure width as in IEEE journals: `column` (3.5 inches) or `page` (7.16 inches). Text is 8 "
            "points in both.",
        ),
    ] = "column",
    log_x: Annotated[bool, typer.Option("--log-x", help="Use a logarithmic horizontal axis.")] = False,
    label: Labels = None,
) -> None:
    """Plot curves of runs and sweeps for a paper, averaged over seeds.

    Runs form one curve if they have the same code and differ only in their seed, the horizontal axis and
    tuned settings. A run that ends before others keeps its last value, so a curve ends at the mean of
    `hearsay table`, unless a run diverges. The command prints what a caption should state: the kind of band,
    the number of seeds and how they were averaged, the tuning, differences that the legend omits, and the
    faulty runs whose means are marked with a dagger.

    Example: hearsay plot runs/power --x joules --y accuracy --out power.pdf
    """
    with report_errors():
        from hearsay.sweeps.analysis.curves import X_COLUMNS, read_curves
        from hearsay.sweeps.analysis.curves_figure import FORMATS, SIZES_IN, caption, draw
        from protocol.errors import BadInput, nearest
        from protocol.experiment.files.fields import all_fields

        form = out.suffix.lower().removeprefix(".")
        axes = [*X_COLUMNS, x] if x in (*all_fields(), "method", "variant") or "." in x else X_COLUMNS
        for option, value, known in ("--x", x, axes), ("--width", width, SIZES_IN):
            if value not in known:
                raise BadInput(f"{option} {value}: {nearest(value, known)}")
        if form not in FORMATS:
            raise BadInput(f"--out {out}: end its name in .pdf, .svg or .png")
        found = read_curves(folders, x=x, y=y, band=band, labels=label or ())
        out.parent.mkdir(parents=True, exist_ok=True)
        draw(found, out, width=width, log_x=log_x)
        typer.echo(f"{out}: {caption(found, log_x=log_x)}")
