"""Comparisons of runs under different conditions, and their results."""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TypeAlias

from matplotlib.figure import Figure

import hearsay
from hearsay.papers.verdicts import Verdict
from hearsay.settings import Settings
from protocol.host import bundled
from protocol.wording import MARK

EXPERIMENTS = bundled.EXPERIMENTS / "papers" / "settings"
PILOT_SEEDS = (11, 12)
FIRST_FRESH_SEED = 201


@dataclass(frozen=True)
class Arm:
    """One condition: its changes to the experiment of a comparison."""

    name: str
    settings: Settings = field(default_factory=dict)
    candidates: tuple[Settings, ...] = ()
    """Further settings, of which the pilot of the comparison chooses the best."""
    earlier: Mapping[str, str] = field(default_factory=dict)
    """The names of earlier arms, by the setting that gets the folder of their run with the same seed.

    With `model.start_from` and `task.teacher`, arms are the stages of a chain, and can share earlier stages.
    """

    @classmethod
    def tuned(cls, name: str, settings: Settings, candidates: Sequence[Settings]) -> "Arm":
        """Return an arm with candidates; a single one needs no pilot runs."""
        if len(candidates) == 1:
            return cls(name, {**settings, **candidates[0]})
        return cls(name, settings, tuple(candidates))

    def after(self, arm: str, setting: str = "model.start_from") -> "Arm":
        """Return this arm as a stage that starts from an earlier arm, or has it as `task.teacher`."""
        return replace(self, earlier={**self.earlier, setting: arm})


class Run(hearsay.Run):
    """One finished run of an arm."""

    def __init__(self, arm: str, folder: Path) -> None:
        super().__init__(folder)
        self.arm = arm

    @property
    def seed(self) -> int:
        """The random seed."""
        return self.experiment.seed

    def last(self, metric: str) -> float | None:
        """Return a metric of the task at each device's last evaluation, mean over devices."""
        if metric not in self.rounds:
            return None
        return float(self.rounds.groupby("device")[metric].last().mean())


Quantity: TypeAlias = Callable[[Run], float | None]
"""A number of a run; None if the run does not have it."""


@dataclass(frozen=True)
class Table:
    """A table of formatted numbers; the first column is text."""

    head: tuple[str, ...]
    rows: Sequence[tuple[str, ...]]


@dataclass(frozen=True)
class Measured:
    """The finished runs of a comparison, without failed and unfinished ones."""

    runs: tuple[Run, ...]

    @property
    def arms_apart(self) -> list[str]:
        """The arms with a run whose devices did not learn together."""
        return list(dict.fromkeys(run.arm for run in self.runs if run.summary.learned_apart))

    def of(self, arm: str) -> dict[int, Run]:
        """Return the runs of an arm by seed."""
        return {run.seed: run for run in self.runs if run.arm == arm}

    def values(self, arm: str, quantity: Quantity) -> list[float]:
        """Return a quantity of each run of an arm that has it."""
        return [value for run in self.of(arm).values() if (value := quantity(run)) is not None]

    def estimate(self, arm: str, quantity: Quantity) -> hearsay.Estimate | None:
        """Return the mean of a quantity over an arm's runs, with its interval; None if no run has it."""
        return hearsay.estimate(self.values(arm, quantity))

    def estimates(self, arms: Iterable[str], quantity: Quantity) -> list[hearsay.Estimate | None]:
        """Return the estimate of a quantity for each of some arms."""
        return [self.estimate(arm, quantity) for arm in arms]

    def paired(
        self, arm: str, other: str, quantity: Quantity, combine: Callable[[float, float], float]
    ) -> list[float]:
        """Combine a quantity of two arms for each seed, so that effects common to both cancel."""
        mine, others, found = self.of(arm), self.of(other), []
        for seed in sorted(mine.keys() & others.keys()):
            a, b = quantity(mine[seed]), quantity(others[seed])
            if a is not None and b is not None:
                found.append(combine(a, b))
        return found

    def differences(self, arm: str, other: str, quantity: Quantity) -> list[float]:
        """Return the first arm's value minus the second arm's, for each seed."""
        return self.paired(arm, other, quantity, lambda a, b: a - b)

    def ratios(self, arm: str, other: str, quantity: Quantity) -> list[float]:
        """Return the first arm's value divided by the second arm's, for each seed."""
        return self.paired(arm, other, quantity, lambda a, b: a / b)

    def cells(self, arm: str, *quantities: Quantity, form: str = "") -> tuple[str, ...]:
        """Return the end of an arm's row: the estimates of the quantities, and the number of seeds."""
        mark = MARK * (arm in self.arms_apart)
        means = (written(self.estimate(arm, one), form) for one in quantities)
        return (*(mean if mean == "-" else mean + mark for mean in means), f"{len(self.of(arm))}")

    def table(self, arms: Iterable[str], columns: Mapping[str, Quantity]) -> Table:
        """Return a row for each arm, with the estimates of the quantities and the number of seeds."""
        return Table(("arm", *columns, "seeds"), [(arm, *self.cells(arm, *columns.values())) for arm in arms])


@dataclass(frozen=True)
class Shown:
    """The results of a comparison."""

    figure: Figure
    caption: str
    table: Table
    verdicts: tuple[Verdict, ...]
    notes: tuple[str, ...] = ()


@dataclass(frozen=True)
class Pilot:
    """The seeds and the measure by which the candidates of each arm are compared."""

    seeds: tuple[int, ...]
    measure: str
    quantity: Quantity
    higher_is_better: bool = True


@dataclass(frozen=True)
class Comparison:
    """Runs of one experiment file under several conditions, all with the same seeds."""

    name: str
    """Name of its figure, and part of the names of its run folders."""
    title: str
    text: str
    """Description of the comparison; one paragraph."""
    file: Path
    arms: tuple[Arm, ...]
    seeds: tuple[int, ...]
    show: Callable[[Measured], Shown]
    pilot: Pilot | None = None

    def experiments(self, folder: Path = Path()) -> dict[str, tuple[Path, Settings]]:
        """Return file and settings of each run by name; seed by seed, so that a part of them is paired.

        folder: where the runs are written.
        """
        found: dict[str, tuple[Path, Settings]] = {}
        for seed in self.seeds:
            folders: dict[str, Path] = {}
            for arm in self.arms:
                name = self.run_name(arm, seed)
                earlier = {setting: folders[one] for setting, one in arm.earlier.items()}
                found[name] = self.file, {**arm.settings, **earlier, "seed": seed}
                folders[arm.name] = folder / name
        return found

    def run_name(self, arm: Arm, seed: int) -> str:
        """Return the name of a run, which is that of its folder, too."""
        return f"{self.name},{re.sub(r'[^A-Za-z0-9.=+-]+', '-', arm.name)},seed={seed}"


def fresh_seeds(number: int) -> tuple[int, ...]:
    """Return seeds that no pilot uses."""
    return tuple(range(FIRST_FRESH_SEED, FIRST_FRESH_SEED + number))


def experiment_file(name: str) -> Path:
    """Return the experiment file of a comparison."""
    return EXPERIMENTS / f"{name}.toml"


def written(found: hearsay.Estimate | None, form: str = "") -> str:
    """Write a mean with its interval for a table; form: number format of a mean without an interval."""
    return "-" if found is None else f"{found:{form}}"


def accuracy(run: Run) -> float | None:
    """Return the test accuracy at the last evaluation, mean over devices."""
    return run.summary.score_mean


def worst_score(run: Run) -> float | None:
    """Return the score of the worst device at the last evaluation."""
    return run.summary.score_worst


def total_j(run: Run) -> float | None:
    """Return the energy of all devices."""
    return run.summary.joules


def consensus_distance(run: Run) -> float | None:
    """Return the exact distance of the final parameters from their mean."""
    return run.summary.consensus_distance


def packet_success(run: Run) -> float | None:
    """Return the share of packets that arrived; with symmetric losses, in both directions."""
    sent = run.summary.packets_sent
    return 1 - run.summary.packets_lost / sent if sent else None
