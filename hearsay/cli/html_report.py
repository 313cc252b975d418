"""The dashboard of a run as a file in its folder, which a run under Compose leaves."""

import sys
from pathlib import Path

from protocol.errors import HearsayError

HTML_REPORT = "report.html"


def write_html_report(folder: Path) -> None:
    """Save the dashboard of a run, and name the file; the results are complete without it."""
    from hearsay.dashboard.html_file import write_html  # takes a while, so only after the run

    try:
        write_html(folder, folder / HTML_REPORT)
    except HearsayError as error:
        sys.stderr.write(f"hearsay: no {HTML_REPORT}: {error}\n")
    else:
        sys.stderr.write(f"report: {folder / HTML_REPORT}\n")
