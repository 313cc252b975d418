"""Decides which runs share a curve of a figure, and so a row of a table."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from hearsay.sweeps.analysis.frames import Cell
from hearsay.sweeps.analysis.study_runs import VARIANT, StudyRun
from hearsay.sweeps.points.axes import SEED
from hearsay.sweeps.points.grid import Settings, describe
from hearsay.sweeps.points.record import flat_table
from protocol.experiment.files.inactive import defaults, find_inactive

TUNED = "tuned"
"""The value of a tuned setting in a condition."""
PLACEMENT = "resources.devices_per_process"
"""A setting that changes nothing but the wall-clock time."""


@dataclass(frozen=True, eq=False)
class Member:
    """A run of a curve. Its settings are those that differ between the runs, apart from the seed."""

    run: StudyRun
    place: Cell
    """Its value of the setting on the horizontal axis; None if that is no setting."""
    axes: Settings
    """Its values of the swept keys, without the seed and the horizontal axis."""
    settings: Mapping[str, Cell]
    condition: Mapping[str, Cell]
    """The settings that must be equal along the curve."""


def group_runs(runs: Sequence[StudyRun], x: str) -> list[list[Member]]:
    """Return the members of each curve, in the order of the runs; x: the horizontal axis."""
    ignored = {"name", SEED, x, *[PLACEMENT] * (x != "wall_s")}
    keys = [key for key in _differing([run.settings for run in runs if run.exists]) if key not in ignored]
    members = _without_followers([_member(run, keys, x) for run in runs])
    groups: list[list[Member]] = []
    # In a half-updated sweep, the recorded runs form their curves first.
    for member in sorted(members, key=lambda one: (not one.run.exists, not one.run.is_recorded)):
        if fitting := next((group for group in groups if _fits(member, group)), None):
            fitting.append(member)
        else:
            groups.append([member])
    order = {member: number for number, member in enumerate(members)}
    groups = [sorted(group, key=order.__getitem__) for group in groups]
    return sorted(groups, key=lambda group: order[group[0]])


def _differing(tables: Sequence[Mapping[str, Cell]]) -> list[str]:
    """Return the keys whose values are not the same in all tables."""
    first, *others = tables
    keys = (key for other in others for key in {**first, **other} if first.get(key) != other.get(key))
    return list(dict.fromkeys(keys))


def _member(run: StudyRun, keys: Sequence[str], x: str) -> Member:
    axes = {key: value for key, value in run.axes.items() if key not in (SEED, x)}
    settings = {key: run.settings.get(key) for key in keys if run.exists}
    varied = {x, *run.tuned}
    complete = {**defaults(), **run.settings}
    condition = {}
    for key, value in settings.items():
        inactive = find_inactive(complete, key) if key in defaults() else None
        if not (inactive and varied.intersection(inactive.causes)):  # else its value is only a placeholder
            condition[key] = value
    condition |= dict.fromkeys(run.tuned.keys() - {x}, TUNED)
    place = run.axes.get(x, run.settings.get(x))
    # JSON has no infinity.
    return Member(run, float("inf") if place == "Infinity" else place, axes, settings, condition)


def _without_followers(members: Sequence[Member]) -> list[Member]:
    """Remove the settings that follow from the horizontal axis or from a tuned value from the conditions.

    One command has made all recorded runs of a sweep. If those with the same other axes differ in a setting,
    then that setting follows.
    """
    lines = defaultdict[object, list[Member]](list)
    for member in members:
        lines[member.run.sweep, describe(member.axes)].append(member)
    freed = {}
    for line in lines.values():
        recorded = [one for one in line if one.run.is_recorded]
        record = line[0].run.record
        following = set(varying(one.condition for one in recorded))
        following -= flat_table(record.base).keys() if record else set()
        for one in line:
            condition = {key: value for key, value in one.condition.items() if key not in following}
            freed[one] = replace(one, condition=condition)
    return [freed[member] for member in members]


def varying(tables: Iterable[Mapping[str, object]]) -> list[str]:
    """Return the keys that have several values in those tables that contain them."""
    values = defaultdict[str, set[object]](set)
    for table in tables:
        for key, value in table.items():
            values[key].add(value)
    return [key for key, found in values.items() if len(found) > 1]


def _fits(member: Member, group: Sequence[Member]) -> bool:
    if not member.run.exists:
        return any(one.run.sweep == member.run.sweep and one.axes == member.axes for one in group)
    return all(_can_share(member, one) for one in group)


def _can_share(one: Member, other: Member) -> bool:
    """Say whether two runs may be on the same curve."""
    if one.run.sweep == other.run.sweep and one.run.sweep and one.axes != other.axes:
        return False
    if varying({VARIANT: axes[VARIANT]} for axes in (one.axes, other.axes) if VARIANT in axes):
        return False
    if one.place == other.place and one.settings != other.settings:  # as after a new tuning
        return False
    return not varying([one.condition, other.condition]) and not varying([one.run.files, other.run.files])
