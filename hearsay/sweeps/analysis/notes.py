"""What the caption of a figure or a table must say about its runs: their tuning and their faults."""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from coordinator.results.history.history import MEAN_MODEL, History
from coordinator.results.summary.differences import shown
from hearsay.sweeps.analysis.study_runs import StudyRun
from hearsay.sweeps.holdout import HOLDOUT
from hearsay.sweeps.points.grid import describe
from hearsay.sweeps.points.scoring import TEST_MIX
from hearsay.sweeps.tuning import tuning_caption
from protocol.errors import BadInput
from protocol.wording import APART, first_few


def faults_of(run: StudyRun, log: History | None) -> list[str]:
    """Return what is wrong with a run, or why a point has none."""
    faults = ["failed"] if run.point and run.point.state == "failed" else []
    if log is None:
        return faults or ["missing"]
    if run.point and not run.is_recorded:
        faults.append("possibly outdated, so repeat the sweep")
    if log.honest(log.diverged):
        faults.append("diverged")
    elif run.summary and not run.summary.valid:
        faults.append("invalid")
    if run.summary and run.summary.learned_apart:
        faults.append(APART)
    if log.ended.how != "finished":
        faults.append("failed" if log.ended.how == "failed" else "unfinished")
    return list(dict.fromkeys(faults))


def fault_notes(runs: Sequence[tuple[StudyRun, Sequence[str]]]) -> list[str]:
    """Return a note for each kind of fault, which names the runs that have it."""
    has_one_source = len({run.source for run, _ in runs}) == 1
    titles = defaultdict[str, list[str]](list)
    for run, faults in {run.folder: (run, faults) for run, faults in runs}.values():  # baselines are repeated
        words = [] if has_one_source and run.point else [run.source.name]
        for fault in faults:
            titles[fault].append(f"[{' '.join([*words, describe(run.axes)]).strip()}]")
    return [f"{fault}: {first_few(named, 10)}" for fault, named in titles.items()]


def scored_model(run: StudyRun, column: str) -> str:
    """Return the model to which a metric in this column of `rounds` belongs."""
    if column.startswith(MEAN_MODEL):
        return "the averaged model"
    has_server = run.value("aggregation.kind") == "server" and run.value("aggregation.clusters") == 1
    is_personal = run.value("model.local") not in (None, "[]")
    if has_server and not is_personal:
        return "the server's model as received"  # a lossy downlink may change it
    return "the devices' own models"


def require_one_scoring(runs: Sequence[StudyRun]) -> None:
    """Raise BadInput if some runs used per-device test sets and others a common test set.

    Runs that sweep `data.test_mix`, the setting that makes this choice, are exempt.
    """
    ended = [run for run in runs if run.summary and TEST_MIX not in run.axes]
    own = next((run for run in ended if run.has_own_mix), None)
    common = next((run for run in ended if run.summary and not run.summary.has_local_tests), None)
    if own and common:
        raise BadInput(
            f"{own.folder} was scored on each device's own mix of classes, and {common.folder} on a common "
            f"test set, so their scores cannot be compared; repeat one with the same {TEST_MIX}"
        )


def by_curves(values: Iterable[tuple[str, str]]) -> str:
    """Return each value with the curves that have it, unless all do; values: pairs of name and value."""
    labels = defaultdict[str, list[str]](list)
    for name, value in dict.fromkeys(values):
        labels[value].append(name)
    if len(labels) == 1:
        return next(iter(labels))
    return first_few([f"{value} ({'; '.join(named)})" for value, named in labels.items()], 10)


def choice_notes(runs: Iterable[tuple[str, StudyRun]]) -> list[str]:
    """Return a note for each automatic choice that differs between variants; each run comes with its name."""
    choices = defaultdict[str, dict[str, set[str]]](dict)
    for name, run in runs:
        for key, value in run.choices.items():
            choices[key].setdefault(name, set()).add(shown(value))
    notes = []
    for key, by_curve in sorted(choices.items()):
        values = [
            (name, " or ".join(sorted(own)) if len(own) < 4 else "varying") for name, own in by_curve.items()
        ]
        if len({value for _, value in values}) > 1:
            notes.append(f"{key} is {by_curves(values)}")
    return notes


def sweep_notes(runs: Iterable[StudyRun]) -> list[str]:
    """Return how the sweeps of some runs were tuned, and which settings have no effect on some points."""
    records = {run.source: run.record for run in runs if run.record}.values()
    tunings = [tuning_caption(record.tuning.on) for record in records if record.tuning]
    return list(dict.fromkeys([*tunings, *(line for record in records for line in record.omissions)]))


def run_notes(runs: Sequence[StudyRun]) -> list[str]:
    """Return the numbers of clients, and how many runs have scores that need a remark."""
    summaries = [run.summary for run in runs if run.summary]
    counts = {
        "runs that are scored on held-out training rows": sum(
            bool(run.summary and run.settings.get(HOLDOUT)) for run in runs
        ),
        "runs whose devices are scored on their own mix of classes": sum(run.has_own_mix for run in runs),
        "runs that end with the model of an earlier round, which validation has chosen": sum(
            one.best_round is not None and one.best_round < one.rounds for one in summaries
        ),
        "runs in which devices left early, with their last scores": sum(
            bool(one.devices_left) for one in summaries
        ),
    }
    cohorts = sorted({(one.clients, one.devices - one.base_stations) for one in summaries if one.clients})
    sampled = first_few([f"{size:,} of {clients:,}" for clients, size in cohorts], 10, "; ")
    notes = [f"clients in each round: {sampled}"] if cohorts else []
    return [*notes, *(f"{what}: {count} of {len(summaries)}" for what, count in counts.items() if count)]
