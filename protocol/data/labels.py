"""What labels mean: the task decides it, from counts of the labels of all devices."""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from math import prod
from typing import Annotated, Literal, TypeAlias
from unicodedata import normalize

from pydantic import FailFast, FiniteFloat, PositiveInt

from protocol.data.record import Record
from protocol.data.spelling import listed, name_key, shown, usual_spellings, value_key
from protocol.errors import BadInput

LabelKind: TypeAlias = Literal["classes", "multilabel", "numbers", "auto"]
"""What a task takes labels for; with `auto`, it has not said."""
Class: TypeAlias = bool | int | str
ClassSizes: TypeAlias = Annotated[tuple[tuple[Class, PositiveInt], ...], FailFast()]
"""Labels as the user wrote them, each with its count."""

IGNORED = -100
"""The label that torch's cross-entropy leaves out."""
MAX_CLASSES = 100_000
MAX_CLASS_INDEX = 2_000_000
"""Far above any vocabulary; larger labels are identifiers or amounts."""
FEW_NUMBERS = 20
"""Number of different whole numbers up to which labels of a file may be classes; above, a tenth of them."""
MEASUREMENTS = "labels look like measurements"
"""Start of the warning after which `hearsay init` chooses a regression."""
_AMOUNT = re.compile(r"[^\w\s]{0,2} ?\d[\d.,: ]*[^\d]{0,5}|-?\d+ days?,? \+?[\d:.]+")
"""Texts such as `12.5 kg`, `$1,200`, `<5` and `6:30`."""


class LabelCounts(Record):
    """Counts of some labels. For a task of numbers, only `offsets` depends on the values."""

    num_samples: int
    shape: Annotated[tuple[int, ...], FailFast()]
    """Shape of the label of one sample; the largest, if they differ in length."""
    is_float: bool = False
    is_whole: bool = False
    is_distribution: bool = False
    """Whether each label is a vector of probabilities, such as a one-hot vector."""
    least: int = 0
    """Smallest whole label, `IGNORED` apart."""
    largest: int = 0
    values: Annotated[tuple[tuple[Class, int], ...], FailFast()] = ()
    """Samples with each label, if that is one text or whole number."""
    min_count: int = 0
    """The class size below which a site has withheld classes; 0 if all counts are exact and complete."""
    unit: str = ""
    """What a table writes beside labels that are numbers, such as kg."""
    offsets: Annotated[tuple[FiniteFloat, ...], FailFast()] = ()
    """A round number near the mean of each output, if labels are too close together for float32."""

    @property
    def is_text(self) -> bool:
        """Whether labels are names."""
        return any(isinstance(value, str) for value, _ in self.values)


class LabelCode(Record):
    """How labels reach the task."""

    kind: Literal["classes", "tokens", "probabilities", "multilabel", "numbers"]
    """One class, a class for each token or pixel, a probability of each class, 0 or 1 for each, numbers."""
    num_outputs: int
    is_float: bool = False
    """Whether the task gets float32, or int64."""
    classes: tuple[Class, ...] = ()
    """The user's label of each class; empty if labels reach the task as they are."""
    match_case: bool = True
    """Whether classes may differ in letter case only."""
    offsets: tuple[float, ...] = ()
    """For each output, what is subtracted from labels in float64, and added to predictions."""

    @property
    def meaning(self) -> str:
        """What the labels are, in words."""
        offsets = listed((f"{offset:.15g}" for offset in self.offsets), 5)
        return {
            "classes": f"{self.num_outputs:,} classes",
            "tokens": f"one of {self.num_outputs:,} classes for each token",
            "probabilities": f"probabilities of {self.num_outputs:,} classes",
            "multilabel": f"{self.num_outputs:,} of 0 or 1 for each sample",
            "numbers": f"numbers minus {offsets}, which predictions add again" if offsets else "numbers",
        }[self.kind]


def speller(classes: Iterable[Class]) -> Callable[[Class], str]:
    """Return a function that writes a label as text, and a number as these classes write it: 7 as `07`."""
    names = {name for name in classes if isinstance(name, str)}
    spellings = {value_key(name): name for name in sorted(names)}

    def spell(label: Class) -> str:
        return (
            spellings.get(label, str(label)) if type(label) is int and str(label) not in names else str(label)
        )

    return spell


def class_indexer(code: LabelCode) -> Callable[[Class | float], int]:
    """Return a function that gives the index of a user's label; it raises BadInput for an unknown one."""
    spell, is_text = speller(code.classes), bool(code.classes) and isinstance(code.classes[0], str)

    def key(label: Class | float) -> Class:
        label = int(label) if isinstance(label, float) else label
        return name_key(spell(label), match_case=code.match_case) if is_text else label

    indices = {key(label): k for k, label in enumerate(code.classes or range(code.num_outputs))}

    def index(label: Class | float) -> int:
        try:
            return indices[key(label)]
        except KeyError as error:
            raise BadInput(
                f"data: the label {error} was not there at the start; keep labels fixed"
            ) from error

    return index


def add_counts(counts: Sequence[LabelCounts]) -> LabelCounts:
    """Return the counts of several sets of labels together; raises BadInput if shapes or units do not fit."""
    shapes = sorted({one.shape for one in counts})
    if len({len(shape) for shape in shapes}) > 1:
        raise BadInput(f"data: labels have the shapes {shapes[0]} and {shapes[-1]}; use one shape for all")
    unit, *others = sorted({one.unit for one in counts} - {""}) or [""]
    if others:
        raise BadInput(
            f"data: labels are in {shown(unit)} and in {shown(others[0])}; use one unit in all files"
        )
    is_text, values = any(one.is_text for one in counts), Counter[Class]()
    spell = speller(value for one in counts for value, _ in one.values)
    for one in counts:
        values.update({spell(value) if is_text else value: number for value, number in one.values})
    return LabelCounts(
        num_samples=sum(one.num_samples for one in counts),
        shape=shapes[-1],
        is_float=any(one.is_float for one in counts),
        is_whole=all(one.is_whole for one in counts),
        is_distribution=len(shapes) == 1 and all(one.is_distribution for one in counts),
        least=min(one.least for one in counts),
        largest=max(one.largest for one in counts),
        values=tuple(sorted(values.items())) if all(one.values or one.min_count for one in counts) else (),
        min_count=max(one.min_count for one in counts),
        unit=unit,
        offsets=max(counts, key=lambda one: one.num_samples).offsets,
    )


def agree_on_labels(
    counts: LabelCounts, wanted: LabelKind, *, are_names: bool, match_case: bool, where: str
) -> tuple[LabelCode, list[str]]:
    """Return how labels are encoded for a task, and warnings; raises BadInput that begins with `where`.

    are_names: whether whole numbers only name classes, as in a table, or are their indices, as in torch.
    """
    size, is_binary = prod(counts.shape), counts.is_whole and 0 <= counts.least <= counts.largest <= 1
    numbers = LabelCode(kind="numbers", num_outputs=size, is_float=True, offsets=counts.offsets)
    if wanted == "numbers":
        return numbers, []
    if wanted == "multilabel":
        if not is_binary:
            raise BadInput(
                f"{where}: a multilabel task needs 0 or 1 for each label of a sample; encode the labels "
                "that way"
            )
        return LabelCode(kind="multilabel", num_outputs=size, is_float=True), []
    if counts.is_text:
        return _named_classes(counts, match_case=match_case)
    if wanted == "classes" and counts.is_distribution:
        return LabelCode(kind="probabilities", num_outputs=size, is_float=True), []
    is_single = not counts.shape or (wanted == "classes" and size == 1)
    are_few = 0 < len(counts.values) <= max(FEW_NUMBERS, counts.num_samples / 10)
    are_signs = [value for value, _ in counts.values] == [-1, 1]
    if is_single and are_few and (are_names or (wanted == "classes" and are_signs)):
        return _numbered_classes(counts, wanted)
    if wanted == "auto":
        if counts.is_float or counts.least < 0 or (are_names and is_single):
            return numbers, []
        if is_binary and len(counts.shape) == 1:
            return LabelCode(kind="multilabel", num_outputs=size), []
    else:
        _refuse_numbers(counts, where, are_names=are_names and is_single)
    return LabelCode(kind="classes" if is_single else "tokens", num_outputs=counts.largest + 1), []


def measurement_warnings(counts: LabelCounts, *, are_names: bool) -> list[str]:
    """Return a warning if the classes of a classification seem to be values of a quantity.

    Classes are usually numbered from 0 or 1 without gaps, and none is rare.
    are_names: as in `agree_on_labels`.
    """
    labels, sizes = [label for label, _ in counts.values], [size for _, size in counts.values]
    are_many, are_rare = len(labels) > FEW_NUMBERS, len(labels) > max(5, counts.num_samples / 2)
    if not counts.is_text and len(labels) > FEW_NUMBERS / 2:  # such as levels in dBm, or ages
        are_many |= int(labels[0]) not in (0, 1)
    if not are_many and not are_rare:
        return []
    if counts.is_text:
        amounts = sum(bool(_AMOUNT.fullmatch(str(label))) for label in labels)
        is_measured, span = are_names and amounts > 0.9 * len(labels), f"such as {shown(str(labels[0]))}"
    else:
        first, last = int(labels[0]), int(labels[-1])
        is_even = last - first + 1 == len(labels) and 10 * min(sizes) > max(sizes)
        is_measured, span = first not in (0, 1) or (are_names and not is_even), f"from {first} to {last}"
    remedy = "set task.kind = regression" + ", or name the label in data.categories" * are_names
    remedy += "; `hearsay init --data` also chooses a model and a learning rate for a regression" * are_names
    found = f"{len(labels):,} different numbers {span}"
    if is_measured:
        return [f"{MEASUREMENTS} ({found}), but each is treated as a separate class; {remedy}"]
    if are_names and are_many and not counts.is_text:
        return [f"labels: {found} are classes; if they are measurements, {remedy}"]
    return []


def _refuse_numbers(counts: LabelCounts, where: str, *, are_names: bool) -> None:
    """Raise BadInput unless labels are indices of classes."""
    remedy = "set task.kind = regression" + ", or name the label in data.categories" * are_names
    if not counts.is_whole:
        raise BadInput(f"{where}: the task needs classes, and the labels are numbers; {remedy}")
    if are_names:
        number = f"{len(counts.values):,}" if counts.values else f"over {MAX_CLASSES:,}"
        raise BadInput(
            f"{where}: the label has {number} different numbers in {counts.num_samples:,} samples; {remedy}"
        )
    if counts.least < 0 or counts.largest > MAX_CLASS_INDEX:
        wrong = counts.least if counts.least < 0 else counts.largest
        other = "leave out unlabelled samples and test sets" if wrong == -1 else "set task.kind = regression"
        raise BadInput(f"{where}: a label is {wrong}; count classes from 0, or {other}")


def _named_classes(counts: LabelCounts, *, match_case: bool) -> tuple[LabelCode, list[str]]:
    names = {str(name): number for name, number in counts.values}
    is_alphabet = len(names) > FEW_NUMBERS and all(len(name) == 1 for name in names)
    match_case = match_case or is_alphabet
    usual = usual_spellings(names, match_case=match_case)
    read = {name.strip() or name: usual[name_key(name, match_case=match_case)] for name in names}
    merged = ", ".join([f"{name!r} as {to!r}" for name, to in read.items() if name != to][:5])
    classes = tuple(sorted(usual.values()))
    code = LabelCode(kind="classes", num_outputs=len(classes), classes=classes, match_case=match_case)
    warnings = [f"labels: read {merged}; data.match_case = true keeps them apart"] if merged else []
    return code, warnings + _look_alike(classes)


def _look_alike(classes: Sequence[str]) -> list[str]:
    """Return a warning if two classes differ only by a full stop, quotes or the width of letters."""
    first: dict[str, str] = {}
    for name in classes:
        key = normalize("NFKC", name).strip(".,;'\"") or name
        if first.setdefault(key, name) != name:
            return [f"labels: {first[key]!r} and {name!r} are different classes; if not, use one spelling"]
    return []


def _numbered_classes(counts: LabelCounts, wanted: LabelKind) -> tuple[LabelCode, list[str]]:
    classes = tuple(value for value, _ in counts.values)
    code = LabelCode(kind="classes", num_outputs=len(classes), classes=classes)
    if wanted == "classes" or classes == tuple(range(len(classes))):
        return code, []
    return code, [
        f"labels {classes[0]} to {classes[-1]} reach your task as the classes 0 to {len(classes) - 1}; "
        'declare their meaning in its class: label_kind = "numbers" or "classes"'
    ]
