"""Decides which runs share a curve of a figure, and so a row of a table."""
# See docs/decisions/studies.md#curves-and-rows

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from hearsay.sweeps.analysis.frames import Cell
from hearsay.sweeps.analysis.study_runs import StudyRun
from hearsay.sweeps.points.axes import SEED
from hearsay.sweeps.points.record import flat_table
from protocol.experiment.files.variants import KEY as VARIANT

PLACEMENT = "resources.devices_per_process"
"""A setting that changes nothing but the wall-clock time."""


@dataclass(frozen=True)
class Group:
    """The runs of one curve."""

    axes: dict[str, Cell]
    """Their values of the swept keys, without the seed and the horizontal axis."""
    condition: Mapping[str, Cell]
    """Their common settings; a word stands for each value that may change along the curve."""
    runs: list[StudyRun]


def group_runs(runs: Sequence[StudyRun], x: str) -> list[Group]:
    """Return the curves in the order of their runs; x: the horizontal axis."""
    ignored = {"name", SEED, x} if x == "wall_s" else {"name", SEED, x, PLACEMENT}
    lines = defaultdict[object, list[StudyRun]](list)
    for run in runs:
        lines[run.source, *(item for item in run.axes.items() if item[0] not in (SEED, x))].append(run)
    groups: list[Group] = []
    for line in lines.values():
        axes = _without(line[0].axes, {SEED, x})
        dependent = dict.fromkeys(_dependent_keys(line), "varies")
        tuned = {key: "tuned" for run in line for key in run.tuned}
        own = []
        for run in sorted((run for run in line if run.settings), key=lambda run: not run.is_recorded):
            condition = {**run.settings, **(dependent if run.is_recorded else {}), **tuned}
            new = Group(dict(axes), _without(condition, ignored), [])
            group = next((group for group in groups if _fits(run, new, group, x)), new)
            if group is new:
                groups.append(new)
            group.axes.update(axes)
            group.runs.append(run)
            own.append(group)
        if not own:
            own = [Group(axes, {}, [])]
            groups += own
        # A point without a run is named with the curve to which the sweep's record belongs.
        own[0].runs.extend(run for run in line if not run.settings)
    return groups


def colour_numbers(groups: Sequence[Group], labels: Sequence[str]) -> dict[str, int]:
    """Return the number of each curve's colour, by label; it follows the order of the whole sweep.

    A variant thus has one colour in all figures. Without variants, so has each value of the axes that differ.
    """
    records = {run.source: run.record for group in groups for run in group.runs if run.record}
    points = [point.settings for record in records.values() for point in record.points]
    keys = varying(group.axes for group in groups) or list(groups[0].axes)
    if VARIANT in varying(points) or not keys:
        keys = [VARIANT]
    own = {
        name: tuple(group.axes.get(key, name) for key in keys)
        for name, group in zip(labels, groups, strict=True)
    }
    swept = [tuple(point[key] for key in keys) for point in points if point.keys() >= set(keys)]
    order = list(dict.fromkeys([*swept, *own.values()]))
    return {name: order.index(values) for name, values in own.items()}


def dash_numbers(groups: Sequence[Group], labels: Sequence[str]) -> dict[str, int]:
    """Map each curve's label to a line style index; curves with the same swept values share a style.

    The result is empty if the curves differ in no swept setting other than the experiment's variant.
    """
    keys = [key for key in varying(group.axes for group in groups) if key != VARIANT]
    own = {name: tuple(map(group.axes.get, keys)) for name, group in zip(labels, groups, strict=True)}
    order = list(dict.fromkeys(own.values()))
    return {name: order.index(values) for name, values in own.items()} if keys else {}


def varying(tables: Iterable[Mapping[str, object]]) -> list[str]:
    """Return the keys that have several values in those tables that contain them."""
    values = defaultdict[str, set[object]](set)
    for table in tables:
        for key, value in table.items():
            values[key].add(value)
    return [key for key, found in values.items() if len(found) > 1]


def differing(tables: Sequence[Mapping[str, object]]) -> list[str]:
    """Return the keys that have several values, or that only some of the tables contain."""
    keys = dict.fromkeys(key for table in tables for key in table)
    return varying({key: table.get(key) for key in keys} for table in tables)


def _without(settings: Mapping[str, Cell], keys: set[str]) -> dict[str, Cell]:
    return {key: value for key, value in settings.items() if key not in keys}


def _dependent_keys(line: Sequence[StudyRun]) -> list[str]:
    """Return the settings that follow from the horizontal axis or from tuned values.

    line: the points of a sweep that have the same other axes. One command has planned all that `sweep.json`
    records, so their settings can differ for no other reason.
    """
    common = flat_table(line[0].record.base) if line[0].record else {}
    return [key for key in differing([run.settings for run in line if run.is_recorded]) if key not in common]


def _fits(run: StudyRun, new: Group, group: Group, x: str) -> bool:
    """Say whether a run, which has the axes and the condition of a new group, may join another group."""
    if new.condition != group.condition or varying([new.axes, group.axes]):
        return False
    # Seeds are only averaged if they have the same values, which a new tuning may have changed.
    seeds = (one for one in group.runs if one.settings and one.value(x) == run.value(x))
    unequal = new.condition.keys() & varying([run.settings, next(seeds, run).settings])
    return not unequal and not varying(one.files for one in (run, *group.runs))
