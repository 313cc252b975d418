"""Terminal output of `hearsay reproduce`: all claims with their verdicts, and the path of the page."""

from itertools import islice
from pathlib import Path
from shlex import quote

from rich.console import Console
from rich.table import Table
from rich.text import Text

from hearsay.papers.page.page import QUICK, claims_table
from hearsay.papers.reproduce import Reproduced

STYLES = {"supported": "green", "contradicted": "red", "inconclusive": "yellow"}


def print_page(reproduced: Reproduced, page: Path, console: Console, *, is_quick: bool = False) -> None:
    """Print all claims, failed runs, the path of the page, and how to resume it if runs are missing."""
    console.width = max(console.width, 0 if console.is_terminal else 160)
    claims = claims_table(reproduced)
    table = Table(
        title=f"{reproduced.num_finished} of {reproduced.num_runs} runs finished", title_justify="left"
    )
    for name in claims.head:
        table.add_column(name)
    for comparison, claim, outcome, finding in claims.rows:
        table.add_row(comparison, claim, Text(outcome, STYLES[outcome]), finding)
    console.print(table if claims.rows else table.title, highlight=False)
    for section in reproduced.sections:
        if section.shown is not None and not section.shown.verdicts:  # its measurements are its result
            results = Table(*section.shown.table.head, title=section.comparison.title, title_justify="left")
            for row in section.shown.table.rows:
                results.add_row(*row)
            console.print(results, markup=False)
    if is_quick and reproduced.num_finished:
        console.print(QUICK, highlight=False)
    for name, reason in islice(reproduced.failures.items(), 10):
        line = f"FAILED: {name}: {reason}"
        console.print(line, soft_wrap=True, highlight=False, markup=False)
    console.print(f"page: {page}", soft_wrap=True, highlight=False, markup=False)
    if reproduced.num_finished < reproduced.num_runs:
        line = f"to resume, repeat the command with --out {quote(str(page.parent))}"
        console.print(line, soft_wrap=True, highlight=False, markup=False)
