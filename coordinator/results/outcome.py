"""Writes the results of a run into its folder: summary and picture.

`hearsay run` does so at the end of a run, and `hearsay report` at any time.
"""

import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from coordinator.results.folder.late_reports import add_late_reports
from coordinator.results.folder.run_folder import (
    COMPARE,
    REPORT,
    SUMMARY,
    not_a_run,
    parameter_files,
    write_whole,
)
from coordinator.results.history.history import History, history
from coordinator.results.log.event_log import has_log, is_written, read_events
from coordinator.results.summary.choices import run_choices
from coordinator.results.summary.differences import find_differences, repeated
from coordinator.results.summary.summary import Summary, summarise
from coordinator.results.summary.validity import caveats_of_run
from protocol.errors import RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.stages import last_stage
from protocol.host.storage.run_files import EXPERIMENT
from protocol.stored.formats import format1
from protocol.stored.formats.settings import Object
from protocol.stored.reading import read_object, stored_experiment
from protocol.stored.version import FORMAT, check_format


@dataclass(frozen=True)
class Outcome:
    """The results of one run."""

    summary: Summary
    history: History
    folder: Path
    experiment: Experiment
    is_archived: bool = False
    """Whether an earlier version wrote the final results. They stay as they are, so that it can read them."""


def read_summary(folder: Path) -> Summary:
    """Return the stored summary of a run; raises OSError, ValueError or BadInput."""
    check_format(folder)
    return _completed(read_object(folder / SUMMARY), folder)


def _completed(stored: Object, folder: Path) -> Summary:
    """Return a summary in which fields that earlier releases lack are computed from the log."""
    if format1.is_summary(stored):
        logged = {}
        if has_log(folder):
            run = history(read_events(folder))
            logged = summarise(run, stored_experiment(folder), [], folder).model_dump()
        others = {
            name: _completed(one, folder / COMPARE / name) for name, one in stored.get("compare", {}).items()
        }
        stored = logged | format1.summary(stored) | {"compare": others}
    if stored.get("epsilon") is not None and "epsilon_caveats" not in stored:
        logged_run = history(read_events(folder)) if has_log(folder) else None
        stored = stored | {"epsilon_caveats": caveats_of_run(logged_run, stored_experiment(folder), folder)}
    return Summary.model_validate(stored)


def write_summary(run: History, experiment: Experiment, folder: Path) -> Outcome:
    """Summarise a run, and write the summary into its folder."""
    summary = summarise(run, experiment, parameter_files(folder), folder)
    _write(summary, folder)
    return Outcome(summary, run, folder, experiment)


def write_report(outcomes: Mapping[str, Outcome], *, draws: bool) -> Summary:
    """Write one summary and one picture of the run `run` and of those that it is compared with.

    draws: whether to draw the picture.
    """
    first = outcomes["run"]
    others = {name: outcome.summary for name, outcome in outcomes.items() if outcome is not first}
    differing = differing_choices({name: (one.experiment, one.summary) for name, one in outcomes.items()})
    for warning in differing:
        sys.stderr.write(f"hearsay: warning: {warning}\n")
    warnings = tuple(dict.fromkeys((*first.summary.warnings, *differing)))
    summary = first.summary.model_copy(update={"compare": others, "warnings": warnings})
    is_archived = all(outcome.is_archived for outcome in outcomes.values())
    if others and not is_archived:
        _write(summary, first.folder)
    if draws and not (is_archived and (first.folder / REPORT).exists()):
        try:
            from coordinator.results.figures.report import draw  # matplotlib takes 0.3 s

            runs = {name: outcome.history for name, outcome in outcomes.items()}
            draw(runs, first.folder / REPORT, title=summary.run_id)
        except (RunError, ValueError, OSError) as error:  # the results are complete without the figure
            sys.stderr.write(f"hearsay: no figure: {error}\n")
    return summary


def differing_choices(runs: Mapping[str, tuple[Experiment, Summary]]) -> tuple[str, ...]:
    """Return a warning for each automatic choice that differs between a run and its baselines."""
    compared = [repeated(name, experiment, summary.choices) for name, (experiment, summary) in runs.items()]
    return find_differences(compared).warnings


def report(folder: Path, *, draws: bool) -> Summary:
    """Write summary and picture of a run from what is in its folder; report on stderr what is missing.

    Raises BadInput if it is not the folder of a run, RunError if the run never started.
    """
    check_format(folder)
    folder = last_stage(folder.resolve())
    if not (folder / EXPERIMENT).is_file():
        raise not_a_run(folder)
    if not is_written(folder):
        add_late_reports(folder)
    outcomes = {"run": read_outcome(folder)}
    for place in sorted((folder / COMPARE).glob("*")):
        try:
            outcomes[place.name] = read_outcome(place)
        except RunError as error:
            sys.stderr.write(f"hearsay: {place}: {error}\n")
    return write_report(outcomes, draws=draws)


def read_outcome(folder: Path) -> Outcome:
    """Summarise a run from its log."""
    run, experiment = history(read_events(folder)), stored_experiment(folder)
    outcome = _archived(run, experiment, folder) or write_summary(run, experiment, folder)
    written = {file.stem for file in parameter_files(folder)}
    unwritten = [device for device in outcome.history.survivors if f"device-{device}" not in written]
    if not outcome.history.has_ended:
        sys.stderr.write(
            f"hearsay: {folder}: its log has no end: the run is in progress, or its coordinator died\n"
        )
    if experiment.is_evaluation:
        return outcome
    if unwritten and experiment.runtime.site_files == "local":
        sys.stderr.write(f"hearsay: {folder}: models are at the sites, so there is no consensus distance\n")
    elif unwritten:
        sys.stderr.write(f"hearsay: {folder}: no parameters of devices {', '.join(map(str, unwritten))}\n")
    return outcome


def _archived(run: History, experiment: Experiment, folder: Path) -> Outcome | None:
    """Return the results that an earlier version wrote, unless the log has more than they do."""
    if check_format(folder) == FORMAT:
        return None
    try:
        summary = read_summary(folder)
    except OSError, ValueError:
        return None
    if (summary.how, summary.wall_s) != (run.ended.how, run.ended.wall_s):
        return None
    summary = summary.model_copy(update={"run_dir": str(folder), "choices": run_choices(run, experiment)})
    return Outcome(summary, run, folder, experiment, is_archived=True)


def _write(summary: Summary, folder: Path) -> None:
    try:
        write_whole(folder / SUMMARY, summary.model_dump_json(indent=2) + "\n")
    except RunError as error:  # it is still printed, and the picture may fit
        (folder / SUMMARY).unlink(missing_ok=True)  # an earlier one would be taken for it
        sys.stderr.write(f"hearsay: {error}\n")
