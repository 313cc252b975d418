"""The labels of curves: as few settings as tell them apart, or the names that the user has chosen."""

from collections import ChainMap
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from hearsay.sweeps.analysis.frames import Cell
from hearsay.sweeps.analysis.grouping import Member, varying
from hearsay.sweeps.analysis.study_runs import COMMAND, VARIANT
from hearsay.sweeps.points.grid import label
from protocol.errors import BadInput
from protocol.experiment.files.explain import title_of

Group = Sequence[Member]


@dataclass(frozen=True)
class Labels:
    """The labels of the curves of one figure."""

    title: str
    """The settings that they name."""
    texts: Sequence[str]
    unnamed: Sequence[str]
    """Other settings and files that differ between the curves."""


def label_groups(groups: Sequence[Group], renames: Sequence[str] | Mapping[str, str] = ()) -> Labels:
    """Give each curve a label of its own; renames: new labels by old one, or texts OLD=NEW.

    Raises BadInput.
    """
    axes = [dict(ChainMap(*(dict(one.axes) for one in group))) for group in groups]
    conditions = [_condition(group) for group in groups]
    values = [condition | swept for condition, swept in zip(conditions, axes, strict=True)]
    swept_keys = list(dict.fromkeys(key for swept in axes for key in swept))
    differing = varying(conditions)
    names = [str(group[0].run.settings.get("name", "")) for group in groups]
    has_own_names = all(len({one.run.settings.get("name") for one in group}) == 1 for group in groups)
    if VARIANT in swept_keys:
        for group, found in zip(groups, values, strict=True):
            found.setdefault(VARIANT, (group[0].run.sweep or group[0].run.folder.resolve()).name)
        keys = _telling_keys(values, swept_keys, first=[VARIANT])
    elif has_own_names and all(names) and 1 < len(set(names)) == len(groups):
        return Labels("", _renamed(names, [], renames), [])
    else:
        keys = _telling_keys(values, [*swept_keys, *differing])
    texts = [", ".join(_text(key, found.get(key)) for key in keys) for found in values]
    marked = list(texts)
    for text in dict.fromkeys(texts):
        alike = [number for number, one in enumerate(texts) if one == text]
        for number, mark in zip(alike, _marks([groups[number] for number in alike]), strict=True):
            marked[number] = f"{text} ({mark})" if text and mark else text or mark
    runs = [one.run for group in groups for one in group if one.run.exists]
    if VARIANT in keys and all(run.is_recorded and run.sweep == runs[0].sweep for run in runs):
        differing = []  # the variants are meant to differ
    unnamed = [*differing, *varying(run.files for run in runs)]
    title = "" if keys == [VARIANT] else ", ".join(map(title_of, keys))
    variants = [str(found[VARIANT]) for found in values if VARIANT in found]
    return Labels(title, _renamed(marked, variants, renames), [key for key in unnamed if key not in keys])


def _condition(group: Group) -> dict[str, Cell]:
    return {key: value for one in group for key, value in one.condition.items()}


def _telling_keys(
    tables: Sequence[Mapping[str, Cell]], candidates: Sequence[str], first: Sequence[str] = ()
) -> list[str]:
    """Return those candidates, in their order, that tell more tables apart than the keys before them."""

    def count(keys: Sequence[str]) -> int:
        return len({tuple(table.get(key) for key in keys) for table in tables})

    keys = list(first)
    for key in candidates:
        if count([*keys, key]) > count(keys):
            keys.append(key)
    return keys


def _marks(groups: Sequence[Group]) -> list[str]:
    """Return what tells curves with the same label apart: settings, then versions of the code."""
    if len(groups) == 1:
        return [""]
    conditions = [_condition(group) for group in groups]
    keys = _telling_keys(conditions, varying(conditions))
    marks = [", ".join(f"{title_of(key)} {_text(key, one.get(key))}" for key in keys) for one in conditions]
    for mark in set(marks):
        alike = [number for number, one in enumerate(marks) if one == mark]
        if len(alike) > 1:
            is_code = varying(one.run.files for number in alike for one in groups[number])
            alike.sort(key=lambda number: min(map(_start, groups[number])))
            for version, number in enumerate(alike, start=1):
                chosen = "" if is_code else _tuned_text(groups[number])
                marks[number] = ", ".join(filter(None, [mark, f"version {version}", chosen]))
    return marks


def _start(member: Member) -> list[str]:
    """Return the date and the time at which a run began, which its id contains."""
    return member.run.summary.run_id.split("-")[-3:-1] if member.run.summary else []


def _tuned_text(group: Group) -> str:
    """Return the tuned values that all runs of a curve share."""
    tuned = [one.run.tuned for one in group if one.run.exists] or [{}]
    common = {key: value for key, value in tuned[0].items() if key not in varying(tuned)}
    return ", ".join(f"{title_of(key)} {_text(key, value)}" for key, value in common.items())


def _text(key: str, value: Cell) -> str:
    if value is None:
        return "-"
    return str(value) if key in (VARIANT, COMMAND) else label(value).replace("_", " ")


def _renamed(
    texts: Sequence[str], variants: Sequence[str], renames: Sequence[str] | Mapping[str, str]
) -> list[str]:
    """Replace whole labels, or the name of a variant at their start."""
    known = list(dict.fromkeys([*texts, *variants]))
    if not isinstance(renames, Mapping):
        renames = dict(_split(rename, known) for rename in renames)
    for old in renames.keys() - known:
        raise BadInput(f"--label {old}: no curve has this label; expected one of: {_listed(known)}")
    renamed = []
    for text, variant in zip(texts, variants or texts, strict=True):
        renamed.append(renames.get(text, renames.get(variant, variant) + text.removeprefix(variant)))
    for text in renamed:
        if renamed.count(text) > 1 and renames:
            raise BadInput(f"--label: two curves would be called {text!r}; give each a label of its own")
    return renamed


def _split(rename: str, known: Sequence[str]) -> tuple[str, str]:
    """Split OLD=NEW after the longest known label, since both may contain `=`."""
    old = max((text for text in known if rename.startswith(f"{text}=")), key=len, default=None)
    if old is None:
        raise BadInput(f"--label {rename}: expected OLD=NEW, where OLD is one of: {_listed(known)}")
    return old, rename.removeprefix(f"{old}=")


def _listed(texts: Sequence[str]) -> str:
    return ", ".join(f'"{text}"' for text in texts)
