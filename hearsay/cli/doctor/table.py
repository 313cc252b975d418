"""Tables of a diagnosis: which launchers are ready, then a row for each check."""

from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from hearsay.cli.doctor.doctor import Diagnosis
from hearsay.cli.doctor.launchers import NAMES


def diagnosis_tables(diagnosis: Diagnosis) -> list[RenderableType]:
    """Return the table of launchers, how many devices fit, and the table of checks."""
    checks = Table(title=f"{diagnosis.experiment}, {diagnosis.devices} devices", title_justify="left")
    for name in ("check", "status", "result", "remedy"):
        checks.add_column(name, no_wrap=name in ("check", "status"), overflow="fold")
    for finding in diagnosis.findings:
        checks.add_row(
            finding.check, Text(finding.status, finding.status), Text(finding.found), Text(finding.remedy)
        )
    if not diagnosis.launchers:
        return [checks]
    launchers = Table(show_header=False, title="launchers", title_justify="left")
    for launcher, misses in diagnosis.launchers.items():
        word = Text(f"blocked by: {', '.join(misses)}", "red") if misses else Text("ready", "green")
        launchers.add_row(NAMES[launcher], word)
    if diagnosis.devices_fit is None:
        return [launchers, checks]
    where = "the cluster" if diagnosis.fits_by == "nodes" else "this machine"
    fit = f"up to {diagnosis.devices_fit} such devices fit on {where}, limited by {diagnosis.fits_by}"
    return [launchers, Text(fit), checks]
