"""Pairs the runs of a table with those of a baseline, by seed: `hearsay table --against`."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import pandas as pd

from hearsay.sweeps.analysis.curves import Seed
from hearsay.sweeps.analysis.grouping import varying
from hearsay.sweeps.points.axes import SEED
from hearsay.sweeps.points.grid import Settings
from protocol.errors import BadInput, nearest
from protocol.experiment.files.variants import KEY as VARIANT


@dataclass(frozen=True, eq=False)
class TableCell:
    """The seeds of one curve at one value of the horizontal axis."""

    curve: str
    place: Settings
    """The setting of that axis with its value; empty without one."""
    axes: Settings
    seeds: Sequence[Seed]

    def results(self) -> "pd.Series[float]":
        """Return the result of each run, indexed by its seed."""
        ran = [(seed.run.value(SEED), seed.trace.over_devices[0, 0]) for seed in self.seeds if seed.trace]
        return pd.Series([result for _, result in ran], [seed for seed, _ in ran], dtype=float)


class Pairs(NamedTuple):
    """The differences of a cell from its baseline, and the seeds of both."""

    differences: Sequence[float] = ()
    seeds: Sequence[Seed] = ()


def paired_differences(cells: Sequence[TableCell], against: str) -> list[Pairs]:
    """Return for each cell its results minus those of its baseline, for the seeds that both have.

    against: the label of a curve, or a variant, whose cell with the same other axes is then the baseline.
    Raises BadInput.
    """
    of_variant = [cell for cell in cells if cell.axes.get(VARIANT) == against]
    baselines = of_variant or [cell for cell in cells if cell.curve == against]
    if not baselines:
        names = dict.fromkeys(str(cell.axes.get(VARIANT, cell.curve)) for cell in cells)
        raise BadInput(f"--against {against}: no such variant or row; {nearest(against, names)}")
    pairs = []
    for cell in cells:
        others = {key: value for key, value in cell.axes.items() if key not in cell.place}
        axes = others | {VARIANT: against} if of_variant else {}
        found = [one for one in baselines if one.place == cell.place and not varying([axes, one.axes])]
        if cell in baselines or not found:
            pairs.append(Pairs())
            continue
        own, other = cell.results(), found[0].results()
        if len(found) > 1 or own.index.has_duplicates or other.index.has_duplicates:
            raise BadInput(
                f"--against {against}: several runs could be paired for one seed of {cell.curve!r}; "
                "name fewer runs, or the whole label of one row"
            )
        differences = [own[seed] - other[seed] for seed in own.index.intersection(other.index)]
        pairs.append(Pairs(differences, [*cell.seeds, *found[0].seeds]))
    if not any(one.differences for one in pairs):
        raise BadInput(
            f"--against {against}: no other row has its seeds and conditions; run them with the same"
        )
    return pairs
