"""Writes a new project, from an example or for a user's data, and overwrites nothing."""

import os
import re
import shlex
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from hearsay.scaffold import examples
from hearsay.scaffold.comments import FOOT, SHORT_FOOT, commented, with_recipe_list
from hearsay.scaffold.examples import NOTEBOOK, NOTEBOOK_FILE, README, SCRIPT_FILE, SCRIPTS, STUDIES
from hearsay.scaffold.recipes import gains_by_mean_model
from protocol.errors import BadInput, nearest
from protocol.experiment.base.site_files import is_per_device, lacks_site_files, of_device
from protocol.experiment.files.fields import settings_in
from protocol.experiment.files.finding import FILE
from protocol.experiment.files.methods import BEST
from protocol.experiment.files.recipe import entries
from protocol.experiment.files.toml_file import files_read, load, load_stages


def project_from_example(folder: Path, name: str) -> Iterator[str]:
    """Copy an example, and yield lines for the user; raises BadInput."""
    if name == NOTEBOOK:
        yield _write_new(folder, {NOTEBOOK_FILE.name: NOTEBOOK_FILE.read_bytes()})
        yield "next: open it in Jupyter or in your editor"
        return
    text, files = read_example(name)
    words = ["invite" if name.removesuffix(".toml") == examples.SITES else "run", str(folder / FILE)]
    if SCRIPT_FILE in files:
        words = ["launch", str(folder / FILE), "--", "python", str(folder / SCRIPT_FILE)]
    foot = SHORT_FOOT if SCRIPT_FILE in files or README in files else FOOT
    yield _write_new(folder, {FILE: commented(text, foot).encode()} | files)
    if README in files:
        yield f"next: run the commands of {folder / README} in its folder"
    else:
        yield f"next: hearsay {shlex.join(words)}"


def project_for_data(
    folder: Path, data: Path, label: str, overrides: Sequence[str], declared: Path | None, sample: Path | None
) -> Iterator[str]:
    """Write the experiment for a user's data, and yield lines on what they hold; raises BadInput.

    declared: the data dictionary. sample: the table from which one is drafted into the folder.
    """
    from hearsay.scaffold import dictionary  # slow, and examples need neither
    from hearsay.scaffold.table import table_experiment

    _refuse_existing(folder / FILE)  # before a table is read, which takes seconds
    if sample:
        declared = folder / dictionary.FILE
        if os.path.lexists(declared):
            raise BadInput(f"{declared}: exists; use it with --dictionary, or name another folder")
        content, notes = dictionary.drafted(sample, label, overrides)
        yield from (*notes, _write_new(folder, {dictionary.FILE: content.encode()}))
        yield dictionary.request_to_read(declared)
    if declared:
        text, found = dictionary.declared_experiment(data, label, overrides, folder, declared, sample)
    else:
        text, found = table_experiment(data, label, overrides, folder)
    yield found
    yield _write_new(folder, {FILE: commented(text, SHORT_FOOT if "[variants." in text else FOOT).encode()})
    command = "invite" if lacks_site_files(data, tomllib.loads(text)["devices"]) else "run"
    yield f"next: hearsay {command} {shlex.quote(str(folder / FILE))}"


def read_example(name: str) -> tuple[str, dict[str, bytes]]:
    """Return the text of an example with its recipe, and the files beside it that it reads; raises BadInput.

    Without a name, this is the default example with the method that needs the least energy.
    """
    known = examples.examples()
    file = known.get((name or examples.DEFAULT).removesuffix(".toml").replace("_", "-"))
    if file is None:
        raise BadInput(f"--example {name}: no such example; {nearest(name, [*known, NOTEBOOK])}")
    text = file.read_text(encoding="utf-8")
    if file.parent.name in STUDIES:
        return text, _contents(map(file.with_name, [*STUDIES[file.parent.name], README]))
    if file.name == "network.toml":
        return text, _contents(map(file.with_name, [SCRIPT_FILE, *SCRIPTS[file.parent.name]]))
    experiments = load_stages(file).values() or [load(file, notes=False)]
    needed = [
        Path(of_device(one, device))
        for experiment in experiments
        for one in files_read(experiment).values()
        for device in range(experiment.devices if is_per_device(one) else 1)
    ]
    if not name:
        text = text.replace("\nseed = ", f'\nmethod = "{BEST}"  # 2-bit gossip; or dpsgd, fedavg\nseed = ', 1)
    keys = [*examples.DEFAULT_RECIPE] if file.stem == examples.DEFAULT else []
    is_open = not re.search(r"^(evaluate|training) = ", text, re.MULTILINE)
    if is_open and all(map(gains_by_mean_model, experiments)):
        text = _with_line(text, "training", 'evaluate = "mean"\n')
        keys.append("training.evaluate")
    recipe = {key: value for key, value in settings_in(tomllib.loads(text)) if key in keys}
    return with_recipe_list(text, entries(recipe)), _contents(filter(Path.is_file, needed))


def _contents(files: Iterable[Path]) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in files}


def _with_line(text: str, section: str, line: str) -> str:
    """Insert a line after the first settings of a section, which is appended if it is missing."""
    found = re.search(rf"^\[{section}\].*\n(?:\w.*\n)*", text, re.MULTILINE)
    return f"{text[: found.end()]}{line}{text[found.end() :]}" if found else f"{text}\n[{section}]\n{line}"


def _write_new(folder: Path, files: Mapping[str, bytes]) -> str:
    """Write all files or none, and return a line that names them; raises BadInput."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with ExitStack() as undo:
            for name, content in files.items():
                _refuse_existing(folder / name)
                with (folder / name).open("xb") as file:
                    undo.callback((folder / name).unlink)
                    file.write(content)
            undo.pop_all()
    except OSError as error:
        raise BadInput(f"{folder}: cannot write there ({error.strerror}); name another folder") from error
    return f"wrote {', '.join(str(folder / name) for name in files)}"


def _refuse_existing(file: Path) -> None:
    if os.path.lexists(file):
        raise BadInput(f"{file}: exists, so nothing was written; name another folder: hearsay init DIR")
