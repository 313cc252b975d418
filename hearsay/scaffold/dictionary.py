"""`hearsay init` with a data dictionary, which it drafts on request."""

import os
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import tomli_w

from coordinator.launch.describe import draft_dictionary
from hearsay.scaffold.table import table_experiment
from protocol.data.dictionary import Dictionary
from protocol.data.given_schema import read_dictionary
from protocol.data.spelling import as_setting
from protocol.errors import BadInput
from protocol.experiment.base.site_files import is_per_device, of_device
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.toml_text import key_of

FILE = "dictionary.json"
MAX_SOUGHT_SITES = 1000
_OF_THE_RUN = ("data.test_file", "data.partition", "data.allow_new_rows", "data.max_samples", "data.file")
"""Settings of the data that say nothing about the columns of a sample."""


def drafted(sample: Path, label: str, overrides: Sequence[str]) -> tuple[str, list[str]]:
    """Return a dictionary for the columns of a table, and lines on what it omits; raises BadInput."""
    if "data.schema_from" in map(key_of, overrides):
        raise BadInput("--draft-dictionary: cannot be combined with data.schema_from; leave out one of them")
    sample = Path(os.path.realpath(of_device(sample, 0)))
    if sample.is_dir():
        raise BadInput(f"--draft-dictionary {sample}: is a folder; name a table, such as a CSV file")
    reading = [one for one in overrides if key_of(one).startswith(("data.", "task.kind"))]
    reading = [one for one in reading if key_of(one) not in _OF_THE_RUN]
    # This decides on the task, and on the columns of groups, times and texts, as without a dictionary.
    text, _ = table_experiment(sample, label, reading, Path())
    experiment = with_overrides(tomllib.loads(text), [], source="--set", tell=lambda _: None)
    data = experiment.data.model_copy(update={"file": str(sample)})
    content, notes = draft_dictionary(experiment.model_copy(update={"data": data}))
    return content, [f"note: {line}" for line in notes]


def request_to_read(file: Path) -> str:
    """Return the line that follows a draft."""
    return (
        f"read {file} before you share it: it has values of your table, and every site gets it. Remove what "
        "identifies a person, and make the ranges and categories fit all sites. If it has only public "
        'knowledge, write "public": true in it'
    )


def declared_experiment(
    file: Path, label: str, overrides: Sequence[str], folder: Path, dictionary: Path, sample: Path | None
) -> tuple[str, str]:
    """Return the results of `table_experiment` for an experiment with a dictionary; raises BadInput.

    sample: the table from which the dictionary was drafted. It stands in if this host has no site's table.
    """
    path = Path(os.path.realpath(dictionary.parent), dictionary.name)
    declared = read_dictionary(dictionary)
    if sample:  # the draft has them
        overrides = [one for one in overrides if key_of(one) != "data.classes"]
    settings = [
        *_role_overrides(declared, label, overrides),
        *overrides,
        f"data.schema_from={_quoted(str(path))}",
    ]
    real = Path(os.path.realpath(file.parent), file.name)
    with _stand_in(real, sample) as used:
        try:
            text, found = table_experiment(used or file, label, settings, folder)
        except BadInput as error:
            if not sample:
                raise
            reason = str(error).replace(of_device(used, 0), str(sample)) if used else str(error)
            raise BadInput(
                f"{reason}; the draft stays, so continue with --dictionary {dictionary}"
            ) from error
    if used:
        text = _with_path(text, "file", used, real, folder)
        found = found.replace(str(used), str(file))
        found += f"\nnote: this host has no site's table, so the training is sized for tables like {sample}"
    return _with_path(text, "schema_from", path, path, folder), found


def _role_overrides(dictionary: Dictionary, label: str, overrides: Sequence[str]) -> Iterator[str]:
    """Yield the settings that name the labels and the texts, unless the user has chosen others."""
    given = set(map(key_of, overrides))
    names = {role: dictionary.with_role(role) for role in ("label", "text")}
    if label:
        names["label"] = []
    for role, columns in names.items():
        if columns and f"data.{role}" not in given:
            is_list = len(columns) > 1
            yield f"data.{role}={as_setting(columns) if is_list else _quoted(columns[0])}"
    if len(names["label"]) > 1 and not given & {"task.kind", "data.label"}:
        are_flags = all(one.categories for one in dictionary.fields if one.role == "label")
        yield f"task.kind={'multilabel' if are_flags else 'regression'}"


def _quoted(text: str) -> str:
    return tomli_w.dumps({"x": text}).removeprefix("x = ").strip()


@contextmanager
def _stand_in(file: Path, sample: Path | None) -> Iterator[Path | None]:
    """Yield a name under which a sample is the table of site 0; None if there is no need for that."""
    if not (sample and is_per_device(file)) or any(
        os.path.lexists(of_device(file, device)) for device in range(MAX_SOUGHT_SITES)
    ):
        yield None
        return
    with TemporaryDirectory() as name:
        used = Path(os.path.realpath(name), "{device}", file.stem + "".join(sample.suffixes[-2:]))
        link = Path(of_device(used, 0))
        link.parent.mkdir()
        link.symlink_to(sample.absolute())
        yield used


def _with_path(text: str, name: str, old: Path, new: Path, folder: Path) -> str:
    """Return an experiment with another path in a setting, relative if both can be moved together."""
    base = Path(os.path.realpath(folder))
    written = os.path.relpath(new, base) if new.is_relative_to(base.parent) else str(new)
    lines = (f"{name} = {_quoted(path)}\n" for path in (str(old), os.path.relpath(old, base)))
    for line in lines:
        text = text.replace(f"\n{line}", f"\n{name} = {_quoted(written)}\n")
    return text
