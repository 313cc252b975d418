"""Makes one page from its comparisons: missing runs first, then figures, tables and verdicts."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from time import time
from warnings import catch_warnings

import hearsay
from hearsay.papers.comparison import Comparison, Measured, Run, Shown, Table
from hearsay.papers.comparisons.p1.paper import PAPER as P1
from hearsay.papers.comparisons.p2.paper import PAPER as P2
from hearsay.papers.comparisons.r1.paper import PAPER as R1
from hearsay.papers.comparisons.v3.paper import PAPER as V3
from hearsay.papers.curves import page_style
from hearsay.papers.paper import Paper
from hearsay.papers.pilot import pilot_of, pilot_table, tuned
from protocol.wording import APART_NOTE

PAPERS = {"p1": P1, "p2": P2, "v3": V3, "r1": R1}
RUNS, PILOT_RUNS = "points", "pilot"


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
    pilot: Table | None = None
    """Results of its pilot; None if it has none, or until all of its runs have ended."""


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


def find_paper(name: str) -> Paper:
    """Return a paper by its short name; raises BadInput."""
    if name not in PAPERS:
        raise hearsay.BadInput(f"reproduce {name}: no such paper; expected one of {', '.join(PAPERS)}")
    return PAPERS[name]


def reproduce(
    comparisons: Sequence[Comparison],
    folder: Path,
    *,
    jobs: int,
    is_interrupted: Callable[[], bool] = lambda: False,
) -> Reproduced:
    """Run everything that is not finished, and return all results; raises BadInput or RunError.

    Pilots run first, and a comparison starts only when all runs of its pilot have ended. RunError means that
    no run can start. Failed runs are listed, and the others continue. If the caller handles Ctrl-C, the
    result has the runs finished by then.
    """
    began_s = time()
    pilots = [pilot_of(one) for one in comparisons]
    piloted = _run(pilots, folder / PILOT_RUNS, jobs=jobs, began_s=began_s)
    chosen: dict[str, Comparison] = {}
    tables: dict[str, Table | None] = {}
    for comparison, pilot in zip(comparisons, pilots, strict=True):
        if pilot.experiments().keys() <= piloted.keys() | piloted.failed.keys():
            measured = _measured(pilot, piloted)
            chosen[comparison.name] = tuned(comparison, measured)
            tables[comparison.name] = pilot_table(comparison, measured)
    runs = _run(() if is_interrupted() else chosen.values(), folder / RUNS, jobs=jobs, began_s=began_s)
    finished = {**piloted, **runs}
    return Reproduced(
        sections=tuple(
            _section(chosen.get(one.name, one), runs, tables.get(one.name)) for one in comparisons
        ),
        failures={**piloted.failed, **runs.failed},
        invalid={name: run.summary.invalid_reason for name, run in finished.items() if not run.summary.valid},
        num_runs=sum(len(one.experiments()) for one in (*pilots, *comparisons)),
        num_finished=len(finished),
        num_before=sum(_is_older(run, began_s) for run in finished.values()),
        wall_s=time() - began_s,
    )


def _run(comparisons: Iterable[Comparison], folder: Path, *, jobs: int, began_s: float) -> hearsay.Runs:
    experiments = {name: each for one in comparisons for name, each in one.experiments(folder).items()}
    if not experiments:
        return hearsay.Runs({}, {})
    with catch_warnings(action="ignore"):  # the page names failed and invalid runs
        runs = hearsay.run_all(experiments, out=folder, jobs=jobs)
    unreadable = _unreadable((name for name, run in runs.items() if _is_older(run, began_s)), folder)
    finished = {name: run for name, run in runs.items() if name not in unreadable}
    return hearsay.Runs(finished, {**runs.failed, **unreadable})


def _is_older(run: hearsay.Run, began_s: float) -> bool:
    return (run.folder / "summary.json").stat().st_mtime < began_s


def _unreadable(names: Iterable[str], folder: Path) -> dict[str, str]:
    """Return the runs of earlier calls whose event log is not readable, since the page needs it."""
    found = {}
    for name in names:
        try:
            _ = hearsay.load(folder / name).history
        except hearsay.BadInput as error:
            found[name] = f"{error}; remove the run folder to repeat the run"
    return found


def _measured(comparison: Comparison, finished: Mapping[str, hearsay.Run]) -> Measured:
    return Measured(
        tuple(
            Run(arm.name, finished[name].folder)
            for arm in comparison.arms
            for seed in comparison.seeds
            if (name := comparison.run_name(arm, seed)) in finished
        )
    )


@page_style()
def _section(comparison: Comparison, finished: Mapping[str, hearsay.Run], pilot: Table | None) -> Section:
    measured = _measured(comparison, finished)
    runs = measured.runs
    shown = comparison.show(measured) if runs else None
    if shown and measured.arms_apart:
        shown = replace(shown, notes=(*shown.notes, f"{APART_NOTE}: {'; '.join(measured.arms_apart)}."))
    return Section(
        comparison,
        shown=shown,
        num_finished=len(runs),
        runs_wall_s=sum(run.summary.wall_s + run.summary.startup_wall_s for run in runs),
        experiment=(runs[0].folder / "experiment.toml").read_text(encoding="utf-8") if runs else "",
        pilot=pilot,
    )
