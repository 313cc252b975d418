"""Recognises identifiers in a device's own table, so that their values stay on the device."""

import re
from collections.abc import Collection, Sequence
from math import sqrt
from unicodedata import east_asian_width

from protocol.data.columns import ColumnCounts
from protocol.data.labels import Class
from protocol.data.schema import DataSummary
from protocol.data.spelling import as_setting, listed, match_names, value_key
from protocol.errors import BadInput, PrivateInput
from protocol.experiment.sections.learning import Data

IDENTIFIER = re.compile(r"(?i:(^|[\W_])(id|uuid|guid)$|^id[\W_])|[a-z]I[dD]$")
"""Names such as `id`, `patient_id` and `PassengerId`."""
_PERSON = (
    "(patient|person|subject|participant|customer|client|user|member|employee|student|doctor|physician"
    "|(pat|pt|cust|emp)(?=.))"
)
_NUMBER = "(id|no|nr|number)"
_PERSONAL_NUMBER = re.compile(
    rf"{_PERSON}{_NUMBER}|(account|case|(medical)?record|insurance|passport|phone|nhs|socialsecurity){_NUMBER}"
    r"|patient|mrn|ssn|iban"
)
_PERSONAL_TEXT = re.compile(
    rf"{_PERSON}|{_PERSON}?((first|last|full|given|family|middle|sur|fore)?name|initials|phone|email"
    r"|(email|home|street|ip|mac)?address)"
)
_EMAIL = re.compile(r"\S@\S+\.\w")
_FLAGS = {"yes", "no", "y", "n", "true", "false", 0, 1}
"""Boolean values, which are not identifiers under any column name."""
_CALENDAR = re.compile(
    r"jan(uary)?|feb(ruary)?|mar(ch)?|apr(il)?|may|june?|july?|aug(ust)?|sep(t|tember)?|oct(ober)?"
    r"|(nov|dec)(ember)?|(mon|tues?|wed(nes)?|thu(rs)?|fri|sat(ur)?|sun)(day)?",
    re.IGNORECASE,
)
_CLASS_CODE = re.compile(r"-?\d{1,3}|\w")
"""The index of a class, or a letter."""
FREQUENT_CATEGORY_ROWS = 50
FREQUENT_CLASS_ROWS = 10
MAX_RARE_CATEGORIES = 5
MAX_RARE_CLASSES = 10
MAX_TAIL_CATEGORIES = 20
MAX_CATEGORY_WORDS = 3
FREQUENT_SENTENCE_SHARE = 0.05


def without_identifiers(
    columns: Sequence[ColumnCounts], data: Data
) -> tuple[tuple[ColumnCounts, ...], list[str]]:
    """Return the counts without values that look like identifiers, and a warning that names such columns."""
    declared = set(match_names(data.categories, [column.name for column in columns]).values())
    kept = tuple(
        one if k in declared else _without_remarks(_without_identifiers(one)) for k, one in enumerate(columns)
    )
    withheld = [new.name for old, new in zip(columns, kept, strict=True) if new is not old]
    if not withheld:
        return kept, []
    return kept, [
        f"values that look like identifiers stay on their device: {listed(withheld)}; to send and use them, "
        f"set data.categories = {as_setting([*data.categories, *withheld])}"
    ]


def with_released_labels(
    summary: DataSummary, names: Sequence[str], data: Data, known: Collection[Class] = ()
) -> DataSummary:
    """Return the summary of a device's own table with only those labels that may leave the device.

    Args:
        summary: The summary with all labels.
        names: The columns of the labels.
        data: The settings, whose `categories` and `classes` release labels.
        known: The classes of a schema that the run has already.

    Raises:
        BadInput: The task needs classes that may not leave.
    """
    labels = summary.labels
    released = {value_key(one) for one in (*data.classes, *known)}
    new = [(label, size) for label, size in labels.values if value_key(label) not in released]
    if match_names(names, data.categories) or (labels.values and not new):
        return summary
    are_codes = bool(new) and all(_CLASS_CODE.fullmatch(str(label)) for label, _ in new)
    if are_codes:  # as in a column class_id
        is_named = len(new) > 2 and any(_PERSONAL_NUMBER.fullmatch(_letters(name)) for name in names)
    else:
        is_named = any(is_named_like_identifier(name, [label for label, _ in new]) for name in names)
    frequent_rows = FREQUENT_CLASS_ROWS if are_codes else FREQUENT_CATEGORY_ROWS
    sizes = [size for _, size in new]
    is_scattered = are_scattered(sizes, sum(sizes), frequent_rows, MAX_RARE_CLASSES)
    if is_scattered and not is_named and summary.label_kind == "auto" and not labels.is_text:
        numbers = labels.model_copy(update={"values": (), "least": 0, "largest": 0})
        return summary.model_copy(update={"labels": numbers})
    if is_named or is_scattered:
        remedy = "list the classes in data.classes, or name the column in data.categories"
        if not (is_named or labels.is_text):
            remedy = f"set task.kind = regression, {remedy}"
        raise BadInput(
            f"data.label = {listed(names)}: its values look like identifiers, and stay on the device; name "
            f"another column, {remedy}"
        )
    if data.classes and new:
        remedy = "add them, or correct these rows"
        raise PrivateInput(
            f"data.classes: lacks {listed(str(label) for label, _ in new)} of {data.file}; {remedy}",
            f"data.classes: lacks {len(new):,} of the labels in {data.file}; {remedy}",
        )
    return summary


def is_sentence(text: str) -> bool:
    """Return whether a text has more words than most categories. Two wide characters count as a word."""
    num_wide = sum(east_asian_width(letter) == "W" for letter in text)
    return len(text.split()) + num_wide // 2 > MAX_CATEGORY_WORDS + 2 * bool(num_wide)


def _without_remarks(column: ColumnCounts) -> ColumnCounts:
    """Withhold rare sentences: a remark is repeated at each visit. Else return the same object."""
    num_rows = column.num_filled + column.num_missing
    least = min(FREQUENT_CLASS_ROWS, FREQUENT_SENTENCE_SHARE * num_rows)
    kept = tuple((text, size) for text, size in column.categories if size >= least or not is_sentence(text))
    return column if kept == column.categories else column.model_copy(update={"categories": kept})


def _without_identifiers(column: ColumnCounts) -> ColumnCounts:
    """Return the same object if nothing more has to be withheld."""
    if column.kind == "numbers" and column.num_filled:
        is_flag = 0 <= column.total <= column.num_filled
        is_identifier = not is_flag and is_named_like_identifier(column.name, ())
        return column.withheld() if is_identifier else column
    texts = [text for text, _ in column.categories]
    if all(map(_CALENDAR.fullmatch, texts)):
        return column
    sizes = [size for _, size in column.categories]
    sizes += [1] * min(column.num_filled - sum(sizes), MAX_TAIL_CATEGORIES + 1)  # withheld already
    is_scattered = are_scattered(sizes, column.num_filled, FREQUENT_CATEGORY_ROWS, MAX_RARE_CATEGORIES)
    if is_scattered or is_named_like_identifier(column.name, texts):
        return column.withheld()
    # A frequent placeholder, such as "unknown", must not release the names beside it.
    others = sorted(sizes)[:-1]
    rare = [size for size in others if size < FREQUENT_CLASS_ROWS]
    if len(rare) > (MAX_RARE_CLASSES if 2 * sum(rare) > sum(others) else MAX_TAIL_CATEGORIES):
        return column.without_rare(FREQUENT_CLASS_ROWS)
    return column


def is_named_like_identifier(name: str, values: Sequence[Class]) -> bool:
    """Return whether a column's name, or an email address among its values, marks it as personal."""
    if values and all(value_key(value) in _FLAGS for value in values):
        return False
    letters = _letters(name)
    if IDENTIFIER.search(name) or _PERSONAL_NUMBER.fullmatch(letters):
        return True
    texts = [value for value in values if isinstance(value, str) and len(value) > 1]
    return bool(texts) and bool(_PERSONAL_TEXT.fullmatch(letters) or any(map(_EMAIL.search, texts)))


def _letters(name: str) -> str:
    return re.sub(r"[\W_\d]", "", name.casefold())


def are_scattered(sizes: Sequence[int], num_rows: int, frequent_rows: int, max_rare: int) -> bool:
    """Return whether most rows have one of many rare values.

    A category gains rows as its table grows, whereas a person keeps the same few. So the limit for a rare
    value grows with the table, up to `frequent_rows`.
    """
    limit = min(frequent_rows, sqrt(num_rows))
    frequent = [size for size in sizes if size >= limit]
    return len(sizes) - len(frequent) > max_rare and 2 * sum(frequent) < num_rows
