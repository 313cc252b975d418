"""Shows a run while it lasts, and says how it has ended."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from rich.console import Console

from coordinator.control.interrupt import Interrupt
from coordinator.launch.containers import ContainerDevices
from coordinator.launch.invited import launcher_to_resume
from coordinator.launch.launcher import Launcher
from coordinator.launch.resuming import how_to_resume
from coordinator.launch.scripts.launcher import ScriptLauncher
from coordinator.launch.scripts.user_script import UserScript
from coordinator.results.folder.run_folder import SUMMARY, has_run, has_work_left, keeps_rounds
from coordinator.results.summary.summary import Summary
from coordinator.results.summary.table import print_summary
from coordinator.run import HERE
from hearsay.terminal.console import open_console
from hearsay.terminal.live_view import LiveView
from protocol.errors import BadInput, HearsayError, RunError
from protocol.experiment.experiment import Experiment
from protocol.metrics import serving_metrics
from protocol.stored.reading import stored_experiment

HTML_REPORT = "report.html"


@dataclass(frozen=True)
class Foreground:
    """The terminal of a command, with the options that choose what it shows."""

    interrupt: Interrupt
    as_json: bool
    figure: bool
    live: bool = False
    port: int | None = None
    metrics: str = ""

    @cached_property
    def console(self) -> Console:
        """The console for everything but JSON."""
        return open_console(stderr=self.as_json)

    def watch(self, title: str, experiment: Experiment) -> LiveView:
        """Return the display of a run's progress."""
        return LiveView(self.console, experiment, title)

    def script_launcher(self, command: Sequence[str], *, insecure: bool = False) -> ScriptLauncher:
        """Return a launcher of a user's script, whose first device writes to this terminal."""
        script = UserScript.of(command)
        return ScriptLauncher(script, insecure, terminal=lambda: sys.stderr if self.as_json else sys.stdout)

    @contextmanager
    def serving(self, folder: Path | None) -> Iterator[None]:
        """Serve the dashboard of a folder and the metrics meanwhile, if they are wanted; raises BadInput."""
        if self.port is not None and not self.live:
            raise BadInput(f"--port {self.port}: has no effect without --live")
        with ExitStack() as stack:
            if self.live:
                from hearsay.dashboard.serving.live import live_page

                line = stack.enter_context(live_page(folder or Path("runs"), self.port))
                self.console.print(line, soft_wrap=True, highlight=False)
            stack.enter_context(serving_metrics(self.metrics))
            yield

    def print_summary(self, summary: Summary, launcher: Launcher = HERE) -> None:
        """Print the results of a run."""
        if self.as_json:
            sys.stdout.write(f"{summary.model_dump_json()}\n")
        if isinstance(launcher, ContainerDevices):  # they share a host, so their links matter little
            summary = summary.model_copy(update={"real_traffic": None})
        print_summary(summary, self.console)

    def conclude(self, summary: Summary | None, out: Path | None, launcher: Launcher) -> None:
        """Print the results of a run, which may be in out, and after a signal how to continue it.

        Raises RunError if the results of a run that was not interrupted are incomplete or invalid.
        """
        if summary is not None:
            self.print_summary(summary, launcher)
            out = Path(summary.run_dir)
        if self.interrupt.count:
            _explain_interrupt(out, launcher)
            return
        if summary is not None:
            _require_results(summary, launcher)
        if isinstance(launcher, ScriptLauncher):
            launcher.require_success()


def _explain_interrupt(out: Path | None, launcher: Launcher) -> None:
    if out is None or not has_run(out):
        advice = "interrupted before the first round; nothing was kept"
    elif not has_work_left(out):
        return
    elif stored_experiment(out).has_script:
        advice = f"stopped; {how_to_resume(out, launcher_to_resume(out, launcher))}"
    elif keeps_rounds(out):
        advice = f"stopped; hearsay resume {out} continues the run"
    else:
        advice = f"stopped; hearsay resume {out} restarts it, since the devices have no common checkpoint yet"
    sys.stderr.write(f"hearsay: {advice}\n")


def _require_results(summary: Summary, launcher: Launcher) -> None:
    out = Path(summary.run_dir)
    if not (out / SUMMARY).is_file():
        raise RunError(f"no summary could be written; free some disk space, then use hearsay report {out}")
    # An invited site keeps trying to store its model, and fails by itself.
    if summary.devices_without_model and launcher_to_resume(out, HERE) is HERE:
        advice = how_to_resume(out, launcher)
        raise RunError(f"not all models could be written, as the logs explain; once they can be, {advice}")
    if reasons := summary.all_invalid_reasons():
        raise RunError(f"the results are not valid: {reasons}")


def write_html_report(folder: Path) -> None:
    """Save the dashboard of a run, and name the file; the results are complete without it."""
    from hearsay.dashboard.html_file import write_html  # takes a while, so only after the run

    try:
        write_html(folder, folder / HTML_REPORT)
    except HearsayError as error:
        sys.stderr.write(f"hearsay: no {HTML_REPORT}: {error}\n")
    else:
        sys.stderr.write(f"report: {folder / HTML_REPORT}\n")
