"""`hearsay reproduce`: runs a paper's comparisons and writes a page of results."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from protocol.errors import EXIT_FAILED, EXIT_SIGNAL


def reproduce(
    paper: Annotated[
        str,
        typer.Argument(
            metavar="PAPER",
            help="The paper. `p1`: Yan and Li on adaptive decentralized learning (arXiv 2403.20075). `p2`: "
            "Yan and Li on digital and analog transmission (arXiv 2308.06496). `v3`: DeepSeek-V3. `r1`: "
            "DeepSeek-R1.",
        ),
    ],
    quick: Annotated[
        bool,
        typer.Option(
            "--quick",
            help="Use small data, short training and few seeds: minutes on two cores, not hours.",
        ),
    ] = False,
    out: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR",
            help="Output folder: a new one, or that of an interrupted call to resume it (default: "
            "a new one in runs/).",
        ),
    ] = None,
    jobs: Annotated[str, typer.Option(metavar="NUMBER", help="Number of runs in parallel.")] = "2",
    only: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help="Run only this comparison, and write only-index.html and only-page.md. Repeatable. The "
            "names differ with `--quick`; an unknown one lists them.",
        ),
    ] = None,
) -> None:
    """Run the comparisons of a paper and report which claims hold.

    Writes index.html, which is self-contained, and page.md with separate figures. A claim is supported if its
    95 % confidence interval over seeds lies inside the claimed range, contradicted if it lies outside, and
    otherwise inconclusive. The exit code depends only on failed runs.

    Example: hearsay reproduce p1 --quick
    """
    with report_errors(result_on_stdout=False):
        from shlex import join

        from coordinator.control.interrupt import Interrupt
        from coordinator.results.folder.machine import describe_machine, describe_versions
        from hearsay.papers.page.folder import Mark, page_folder
        from hearsay.papers.page.page import Call, write_page
        from hearsay.papers.page.table import print_page
        from hearsay.papers.reproduce import find_paper
        from hearsay.papers.reproduce import reproduce as reproduce_all
        from hearsay.sweeps.sweep import parse_jobs
        from hearsay.terminal.console import open_console
        from protocol.host.extras import require_extra, require_torch

        num_jobs, found = parse_jobs(jobs), find_paper(paper)
        comparisons = found.comparisons(quick=quick, only=only or ())
        require_torch()
        require_extra(f"reproduce {paper}", found.extra, found.packages)
        folder = page_folder(out, Mark(paper=paper, quick=quick))
        with Interrupt.caught() as interrupt:  # the page is also written after Ctrl-C
            reproduced = reproduce_all(
                comparisons, folder, jobs=num_jobs, is_interrupted=lambda: interrupt.count > 0
            )
        options = ["--quick"] * quick + ["--jobs", jobs] + (["--out", str(out)] if out else [])
        options += [word for name in only or () for word in ("--only", name)]
        command = join(["hearsay", "reproduce", paper, *options])
        machine = describe_machine(), describe_versions()
        call = Call(
            command, quick, num_jobs, interrupted=interrupt.count > 0, machine=machine, is_part=bool(only)
        )
        page = write_page(found, reproduced, call, folder)
        print_page(reproduced, page, open_console(), is_quick=quick)
        if interrupt.count:
            raise typer.Exit(EXIT_SIGNAL + interrupt.number)
        if reproduced.failures:
            raise typer.Exit(EXIT_FAILED)
