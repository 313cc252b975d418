"""The labels of curves: as few settings as tell them apart, or the names that the user has chosen."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import TypeAlias

from hearsay.sweeps.analysis.frames import Cell
from hearsay.sweeps.analysis.grouping import Group, differing, varying
from hearsay.sweeps.points.grid import label
from protocol.errors import BadInput
from protocol.experiment.files.explain import title_of
from protocol.experiment.files.variants import KEY as VARIANT

Renames: TypeAlias = Sequence[str] | Mapping[str, str]
"""New labels for curves: `OLD=NEW` texts from `--label`, or a mapping from old to new label."""


def label_groups(groups: Sequence[Group], renames: Renames) -> tuple[str, list[str], list[str]]:
    """Return the title of the legend, a distinct label for each curve, and the differences that these omit.

    Labels are the names of the variants, or of the experiments if each curve has its own. Raises BadInput.
    """
    values = [{**group.condition, **group.axes} for group in groups]
    swept = list(dict.fromkeys(key for group in groups for key in group.axes))
    settings = differing([group.condition for group in groups if group.condition])
    names = [{str(run.settings["name"]) for run in group.runs if run.settings} for group in groups]
    keys = []
    if VARIANT in swept:
        keys = [VARIANT]
        for group, own in zip(groups, values, strict=True):
            own.setdefault(VARIANT, group.runs[0].source.resolve().name)
    elif all(len(own) == 1 for own in names) and 1 < len(set().union(*names)) == len(groups):
        return "", _joined([[*own] for own in names], renames), []
    for key in (*swept, *settings):
        for group, own in zip(groups, values, strict=True):
            if key in group.condition and all(run.why_unused(key) for run in group.runs if run.settings):
                own.pop(key, None)  # its default is no condition of these runs
        if _count(values, [*keys, key]) > _count(values, keys):
            keys.append(key)
    parts = [[_text(key, own.get(key)) for key in keys] for own in values]
    alike = defaultdict[str, list[int]](list)
    for number in sorted(range(len(groups)), key=lambda number: _start(groups[number])):
        alike[", ".join(parts[number])].append(number)
    for numbers in alike.values():
        for version, number in enumerate(numbers if len(numbers) > 1 else (), start=1):
            parts[number].append(f"version {version}")
    runs = [run for group in groups for run in group.runs if run.settings]
    if VARIANT in keys and all(run.is_recorded and run.source == runs[0].source for run in runs):
        settings = []  # the variants of one study are meant to differ
    unnamed = [key for key in (*settings, *varying(run.files for run in runs)) if key not in keys]
    return "" if keys == [VARIANT] else ", ".join(map(title_of, keys)), _joined(parts, renames), unnamed


def _count(tables: Sequence[Mapping[str, Cell]], keys: Sequence[str]) -> int:
    """Return how many combinations of values these settings have."""
    return len({tuple(table.get(key) for key in keys) for table in tables})


def _start(group: Group) -> list[str]:
    """Return the date and the time at which the first run began, which its id contains."""
    return min((run.summary.run_id.split("-")[-3:-1] for run in group.runs if run.summary), default=[])


def _text(key: str, value: Cell) -> str:
    if value is None:
        return "-"
    return str(value) if key == VARIANT else label(value).replace("_", " ")


def renamed(name: str, renames: Renames) -> str:
    """Return what the user has chosen to call a variant or a curve."""
    new = [text.removeprefix(f"{name}=") for text in _as_texts(renames) if text.startswith(f"{name}=")]
    return new[-1] if new else name


def _as_texts(renames: Renames) -> Sequence[str]:
    return [f"{old}={renames[old]}" for old in renames] if isinstance(renames, Mapping) else renames


def _joined(parts: Sequence[Sequence[str]], renames: Renames) -> list[str]:
    """Join the parts of each label, and replace whole labels or their first parts, such as variants."""
    known = dict.fromkeys(text for own in parts for text in (", ".join(own), *own[:1]))
    new = {}
    for rename in _as_texts(renames):
        # Labels may contain "=" themselves.
        old = max((text for text in known if rename.startswith(f"{text}=")), key=len, default=None)
        if old is None:
            raise BadInput(f"--label {rename}: expected OLD=NEW, with OLD one of {str([*known])[1:-1]}")
        new[old] = rename.removeprefix(f"{old}=")
    labels = []
    for own in parts:
        first = [new.get(text, text) for text in own[:1]]
        labels.append(new.get(", ".join(own), ", ".join([*first, *own[1:]])))
    if twice := [text for text in labels if labels.count(text) > 1]:
        raise BadInput(f"--label: two curves would be called {twice[0]!r}; give each a label of its own")
    return labels
