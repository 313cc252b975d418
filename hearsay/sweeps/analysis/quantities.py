"""The quantities in the table and the figure of a sweep: names, units and number formats."""

from collections.abc import Iterable
from typing import NamedTuple

from hearsay.sweeps.holdout import HOLDOUT
from hearsay.sweeps.points.intervals import CONFIDENCE
from hearsay.sweeps.points.record import SweepRecord, flat_table
from protocol.experiment.files.explain import unit_of


class Quantity(NamedTuple):
    """One quantity of a sweep."""

    name: str
    """Field of `Numbers`."""
    title: str
    column: str
    """Header of its column, with the unit."""
    axis: str
    """Label of its axis, with the unit."""
    form: str
    """Number format."""
    is_share: bool = False
    """Whether values are at most 1."""


MEAN_MODEL_SCORE = "mean_model_score"
NO_AXIS = "no axis except the seed"
"""Why such a sweep has no figure."""
COSTS = (
    Quantity("joules", "energy", "energy (J)", "all devices, whole run [J]", ".4g"),
    Quantity("air_s", "simulated time", "simulated time (s)", "whole run [s]", ".4g"),
    Quantity(
        "consensus_distance",
        "consensus distance",
        "consensus distance",
        "L2 distance to the mean parameters",
        ".4g",
    ),
    Quantity(
        "packet_loss",
        "packet loss",
        "packet loss",
        "fraction of packets sent",
        ".3g",
        is_share=True,
    ),
    Quantity("aggregation_nmse", "aggregation error", "aggregation NMSE", "normalised squared error", ".3g"),
)


TO_TARGET = {
    "rounds_to_target": "rounds",
    "bytes_to_target": "bytes",
    "air_s_to_target": "simulated s",
    "joules_to_target": "J",
    "tx_bytes_to_target": "radio bytes",
}
"""Field of `Numbers` -> its unit."""


def quantities(record: SweepRecord) -> tuple[Quantity, ...]:
    """Return the quantities of a sweep: the score of its task, and what it costs."""
    name = record.score.name
    is_share = name == "accuracy"
    rows = "held-out" if flat_table(record.base).get(HOLDOUT) else "test"
    score = Quantity("score_mean", f"{rows} {name}", name, name, ".4f", is_share=is_share)
    if not any(MEAN_MODEL_SCORE in cell.estimates for cell in record.cells):
        return (score, *COSTS)
    column = f"{name}, averaged model"
    return (score, score._replace(name=MEAN_MODEL_SCORE, title=f"{rows} {column}", column=column), *COSTS)


def measured_quantities(record: SweepRecord) -> list[Quantity]:
    """Return the quantities that some run of a sweep has."""
    return [one for one in quantities(record) if any(one.name in cell.estimates for cell in record.cells)]


def costs_to_target(record: SweepRecord) -> dict[str, str]:
    """Return the entries of `TO_TARGET` that apply to a sweep; simulated costs need a simulated clock."""
    if record.target is None:
        return {}
    measured = {name for cell in record.cells for name in cell.estimates}
    lacking = {f"{name}_to_target" for name in ("air_s", "joules", "tx_bytes") if name not in measured}
    return {name: unit for name, unit in TO_TARGET.items() if name not in lacking}


def axis_label(key: str) -> str:
    """Return a swept key with its unit."""
    unit = unit_of(key)
    return f"{key} [{unit}]" if unit else key


def interval_note(num_runs: Iterable[int], band: str = "seed") -> str:
    """Return a caption about means with intervals, or with band "std" deviations, over numbers of runs."""
    numbers = sorted(set(num_runs) - {0})
    if not numbers or numbers[-1] == 1:
        return "one seed: no interval"
    n = str(numbers[0]) if len(numbers) == 1 else f"{numbers[0]} to {numbers[-1]}"
    if band == "std":
        return f"mean and standard deviation, n = {n} seeds"
    return f"mean and {100 * CONFIDENCE:g} % interval by Student's t, n = {n} seeds"
