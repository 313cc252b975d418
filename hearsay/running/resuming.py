"""Continues the run in a folder, or stops its devices."""

from collections.abc import Sequence
from pathlib import Path

from coordinator.launch.takeover import some_devices_live
from coordinator.results.folder.run_folder import has_run, is_unfinished, not_a_run, owes_models
from coordinator.run import HERE, continue_run
from hearsay.running.foreground import HTML_REPORT, Foreground, write_html_report
from protocol.errors import BadInput
from protocol.experiment.horizon import prevents_extension
from protocol.stored.reading import stored_experiment


def resume_run(shown: Foreground, folder: Path, rounds: int | None, command: Sequence[str] | None) -> None:
    """Continue a run; rounds: a new total. command: that of its script. Raises BadInput or RunError."""
    is_finished = has_run(folder) and not (is_unfinished(folder) or owes_models(folder))
    if rounds is None and is_finished and not stored_experiment(folder).has_script:
        remedy = "give it more rounds with --rounds N"
        if prevents_extension(stored_experiment(folder)):
            remedy = "to train further, start a new one with model.start_from"
        raise BadInput(f"{folder}: this run is finished; {remedy}")
    launcher = HERE if command is None else shown.script_launcher(command)
    with shown.serving(folder):
        summary = continue_run(
            folder,
            rounds,
            watch=shown.watch,
            interrupt=shown.interrupt,
            draws=shown.figure,
            launcher=launcher,
        )
    if shown.figure and summary and (folder / HTML_REPORT).is_file():  # it shows the earlier rounds only
        write_html_report(folder)
    shown.conclude(summary, folder, launcher)


def stop_run(shown: Foreground, folder: Path) -> None:
    """Take over the devices of a dead coordinator, and end their run as Ctrl-C does; raises BadInput."""
    if not has_run(folder):
        raise not_a_run(folder)
    if not some_devices_live(folder):
        raise BadInput(
            f"{folder}: no device of this run is running; hearsay report {folder} shows its results"
        )
    shown.interrupt.count = 1
    if summary := continue_run(
        folder, None, watch=shown.watch, interrupt=shown.interrupt, draws=shown.figure
    ):
        shown.print_summary(summary)
