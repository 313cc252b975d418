"""Problems as text: lines of JSON, or the items of a user's data set."""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from numbers import Real
from pathlib import Path

import numpy as np

from node.workloads.data.arrays import ArrayReader
from node.workloads.data.collate import Item
from node.workloads.data.reader import Array, Found, Scan
from node.workloads.language.problems import Problem, pack
from protocol.data.labels import LabelKind
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from protocol.host.storage.text_file import decode_text

PROMPT_KEYS = ("prompt", "question", "problem")
SOLUTION_KEYS = ("solution", "completion")


class ProblemReader(ArrayReader):
    """Packed problems; they have no labels."""

    def __init__(self, problems: Sequence[Problem], where: str) -> None:
        super().__init__(pack(problems).numpy(), np.zeros(len(problems), np.int64), where, convert=np.asarray)

    def scan(self, rows: Array, wanted: LabelKind) -> Scan:
        """Say in the form of samples that they are problems."""
        scan = super().scan(rows, wanted)
        return replace(scan, form=scan.form.model_copy(update={"is_problem": True}))


def find_problems(data: Data) -> Found:
    """Read the files of problems; raises BadInput."""
    samples, groups = _read(data.file, data.group)
    test, test_groups = _read(data.test_file, data.group, is_test=True) if data.test_file else (None, None)
    return Found(samples, test, groups=groups, test_groups=test_groups)


def is_text(item: Item) -> bool:
    """Say whether the item of a data set is a problem as text, and no line of bytes."""
    if isinstance(item, Mapping):
        return any(isinstance(item.get(key), str) for key in PROMPT_KEYS)
    return isinstance(item[0] if isinstance(item, tuple | list | np.ndarray) else item, str)


def read_problems(items: Item, where: str) -> ProblemReader:
    """Return the problems of a data set: prompts, (prompt, answer), the same with a solution, or dicts."""
    return ProblemReader([_problem(items[k], f"{where}: sample {k}") for k in range(len(items))], where)


def _read(file: str, group: str, *, is_test: bool = False) -> tuple[ProblemReader, Array | None]:
    problems, groups = [], []
    for where, record in _records(file):
        problems.append(_problem(record, where))
        if group and not is_test and record.get(group) is None:
            raise BadInput(f"{where}: lacks {group!r}, which data.group names; it has {', '.join(record)}")
        groups.append(str(record.get(group)))
    if not problems:
        raise BadInput(f"{file}: is empty; write one problem on each line")
    return ProblemReader(problems, file), np.array(groups) if group else None


def _records(file: str) -> Iterator[tuple[str, dict[str, Item]]]:
    try:
        text, _ = decode_text(Path(file).read_bytes(), file)
    except OSError as error:
        raise BadInput(f"{file}: cannot be read ({error.strerror}); name a file of JSON Lines") from error
    expected = 'expected {"prompt": "...", "answer": "..."} on each line'
    for number, line in enumerate(text.split("\n"), 1):  # splitlines would split at U+2028, too
        where = f"{file}, line {number}"
        if not line.strip():
            continue
        try:
            # Files that were joined have a byte-order mark each. Numbers such as 2.50 keep their spelling.
            record = json.loads(line.removeprefix("\ufeff"), parse_float=str, parse_int=str)
        except (ValueError, RecursionError) as error:
            raise BadInput(f"{where}: is not valid JSON; {expected}") from error
        if not isinstance(record, dict):
            raise BadInput(f"{where}: is not a JSON object; {expected}")
        yield where, record


def _problem(item: Item, where: str) -> Problem:
    if not isinstance(item, Mapping):
        values = list(item) if isinstance(item, tuple | list | np.ndarray) else [item]
        if len(values) > len(Problem._fields):
            raise BadInput(
                f"{where}: has {len(values)} parts; give (prompt, answer), and optionally a solution"
            )
        item = dict(zip(Problem._fields, values, strict=False))
    prompt, answer, solution = (
        _text(item, keys, where) for keys in (PROMPT_KEYS, ("answer",), SOLUTION_KEYS)
    )
    if not prompt:
        raise BadInput(f"{where}: has no prompt among {list(item)}; give text as {' or '.join(PROMPT_KEYS)}")
    return Problem(prompt, answer or solution, solution or answer)


def _text(item: Mapping[str, Item], keys: Sequence[str], where: str) -> str:
    """Return the value of the first of some keys that an item has; empty if it has none."""
    key = next((key for key in keys if item.get(key) is not None), None)
    if key is None:
        return ""
    value = item[key]
    is_number = isinstance(value, Real) and not isinstance(value, bool) and np.isfinite(float(value))
    if not (isinstance(value, str) or is_number):
        raise BadInput(f"{where}: {key} is {value!r:.40}; give text or a number")
    try:
        return str(value).encode().decode()
    except UnicodeEncodeError as error:
        raise BadInput(f"{where}: {key} has half of a surrogate pair; remove it") from error
