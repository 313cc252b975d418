"""What the caption of a figure or a table must say about its runs: their tuning and their faults."""

from collections import defaultdict
from collections.abc import Sequence

from coordinator.results.history.history import History
from hearsay.sweeps.analysis.study_runs import StudyRun
from hearsay.sweeps.tuning import tuning_caption

MAX_NAMED = 5
"""Runs that a caption names for each kind of fault."""
FAILED = "failed"
DIVERGED = "diverged"


def faults_of(run: StudyRun, history: History | None) -> list[str]:
    """Return what is wrong with a run, or why a point has none."""
    faults = [FAILED] if run.point and run.point.state == "failed" else []
    if history is None:
        return faults or ["missing"]
    if faults:
        faults = ["outdated (its replacement failed)"]
    elif run.point and run.point.state == "waiting":
        faults = ["outdated or not yet collected"]
    elif run.point and not run.is_recorded:
        faults = ["replaced since sweep.json was written"]
    if history.honest(history.diverged):
        faults.append(DIVERGED)
    elif run.summary and not run.summary.valid:
        faults.append("invalid")
    if not history.has_ended or history.ended.how != "finished":
        faults.append("unfinished")
    return faults


def fault_notes(runs: Sequence[tuple[StudyRun, Sequence[str]]]) -> list[str]:
    """Return a note for each kind of fault, which names the runs that have it."""
    has_one_folder = len({run.sweep for run, _ in runs}) == 1
    titles = defaultdict[str, list[str]](list)
    for run, faults in runs:
        for fault in faults:
            titles[fault].append(
                run.title if has_one_folder or not run.sweep else f"{run.sweep.name}: {run.title}"
            )
    notes = []
    for fault, named in titles.items():
        listed = ", ".join(f"[{title}]" for title in named[:MAX_NAMED])
        more = f" and {len(named) - MAX_NAMED} more" if len(named) > MAX_NAMED else ""
        notes.append(f"{fault}: {listed}{more}")
    return notes


def study_notes(runs: Sequence[StudyRun]) -> list[str]:
    """Return how the runs were tuned, and how many of their graphs were repaired."""
    tunings = [run.record.tuning for run in runs if run.record and run.record.tuning]
    notes = list(dict.fromkeys(tuning_caption(tuning.on) for tuning in tunings))
    if repaired := sum(bool(run.summary and run.summary.graph_repair) for run in runs):
        notes.append(f"runs whose disconnected graph was repaired: {repaired}")
    return notes
