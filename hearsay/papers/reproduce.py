"""Makes one page from its comparisons: missing runs first, then figures, tables and verdicts."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from time import time
from warnings import catch_warnings

import hearsay
from hearsay.papers.comparison import Comparison, Measured, Run, Shown
from hearsay.papers.curves import page_style

RUNS = "points"


@dataclass(frozen=True)
class Section:
    """One comparison with its results; `shown` is None if none of its runs is finished."""

    comparison: Comparison
    shown: Shown | None
    num_finished: int
    runs_wall_s: float
    """Wall time of its runs, those of earlier calls included."""
    experiment: str
    """Complete experiment file of its first run; empty if none is finished."""


@dataclass(frozen=True)
class Reproduced:
    """The results of all comparisons of a page."""

    sections: tuple[Section, ...]
    failures: Mapping[str, str]
    """Why runs failed, by name."""
    invalid: Mapping[str, str]
    """Why the results of finished runs are not valid, by name."""
    num_runs: int
    num_finished: int
    num_before: int
    """Number of these that an earlier call finished."""
    wall_s: float


def reproduce(comparisons: Sequence[Comparison], folder: Path, *, jobs: int) -> Reproduced:
    """Run everything that is not finished, and return all results; raises BadInput or RunError.

    RunError means that no run can start. Failed runs are listed, and the others continue. If the caller
    handles Ctrl-C, the result has the runs finished by then.
    """
    began_s = time()
    experiments = {name: experiment for one in comparisons for name, experiment in one.experiments().items()}
    with catch_warnings(action="ignore"):  # the page names failed and invalid runs
        runs = hearsay.run_all(experiments, out=folder / RUNS, jobs=jobs)
    before = [name for name, run in runs.items() if (run.folder / "summary.json").stat().st_mtime < began_s]
    unreadable = _unreadable(before, folder)
    finished = {name: run for name, run in runs.items() if name not in unreadable}
    return Reproduced(
        sections=tuple(_section(comparison, finished) for comparison in comparisons),
        failures={**runs.failed, **unreadable},
        invalid={name: run.summary.invalid_reason for name, run in finished.items() if not run.summary.valid},
        num_runs=len(experiments),
        num_finished=len(finished),
        num_before=len(before) - len(unreadable),
        wall_s=time() - began_s,
    )


def _unreadable(names: Iterable[str], folder: Path) -> dict[str, str]:
    """Return the runs of earlier calls whose event log is not readable, since the page needs it."""
    found = {}
    for name in names:
        try:
            _ = hearsay.load(folder / RUNS / name).history
        except hearsay.BadInput as error:
            found[name] = f"{error}; remove the run folder to repeat the run"
    return found


@page_style()
def _section(comparison: Comparison, finished: Mapping[str, hearsay.Run]) -> Section:
    runs = tuple(
        Run(arm.name, finished[name].folder)
        for arm in comparison.arms
        for seed in comparison.seeds
        if (name := comparison.run_name(arm, seed)) in finished
    )
    return Section(
        comparison,
        shown=comparison.show(Measured(runs)) if runs else None,
        num_finished=len(runs),
        runs_wall_s=sum(run.summary.wall_s + run.summary.startup_wall_s for run in runs),
        experiment=(runs[0].folder / "experiment.toml").read_text(encoding="utf-8") if runs else "",
    )
