"""`inputs.json`: hashes of the files that a point has read, and of which its folder has no copy."""

import json
import os
from ast import literal_eval
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from functools import cache
from hashlib import file_digest, sha256
from math import inf
from pathlib import Path
from time import time_ns
from typing import TypeAlias

from coordinator.launch.scripts.user_script import UserScript
from coordinator.results.folder.run_folder import SUMMARY, write_whole
from protocol.components.loader import file_of, is_importing, unimported_file
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import by_section, custom_components, options_of
from protocol.experiment.files.stages import last_stage
from protocol.experiment.files.toml_file import files_read
from protocol.host.notes import note
from protocol.host.storage.cache import cache_folder
from protocol.host.storage.opened_files import (
    WRITTEN,
    FileWatch,
    Opening,
    prefixes,
    take_journal,
    watching_thread,
)
from protocol.host.storage.run_files import EXPERIMENT
from protocol.host.storage.user_folders import state_folder
from protocol.stored.reading import read_object

INPUTS = "inputs.json"
MODELS = ("model.start_from", "task.teacher", "model.name", "data.encoder_model")
OPENED = "opened"
"""The key of the files that the point's code has read. For each file or folder in the project's folder, it
has a hash and the names of the files that were read there."""
MAX_HASHED_BYTES = 2**30
"""Larger inputs are compared by the sizes and modification times of their files."""
Stamps: TypeAlias = tuple[tuple[Path, int, int, int], ...]
"""Path, size, and times of modification and of change of each file."""
_OPENED_AT_IMPORT: defaultdict[Path | None, dict[str, Opening]] = defaultdict(dict)
"""By project and file. This process imports a component once, but all later points depend on what it read."""


def find_inputs(experiment: Experiment, script: UserScript | None, folder: Path) -> dict[str, Path]:
    """Return what the point in a folder may read, by setting or argument; data have their own hashes."""
    own = custom_components(experiment)
    found = {key: file for key, file in files_read(experiment).items() if key in MODELS}
    modules = {key: name.rpartition(":")[0] for key, name in own.items() if not file_of(name)}
    guessed = {key: unimported_file(module) for key, module in modules.items()}
    for section in by_section(own).keys() - {"log", "data" if "data.kind" in own else ""}:
        for name, value in options_of(experiment, section).items():
            texts = (one for one in (value if isinstance(value, list) else [value]) if isinstance(one, str))
            guessed |= {f"{section}.{name} = {one}": Path(experiment.folder, one) for one in texts if one}
    if script:
        # A path may follow "=", and contain one, too: --init=runs/lr=0.1.
        ends = (word.split("=", k)[-1] for word in script.words[1:] for k in range(word.count("=") + 1))
        guessed |= {ascii(end): script.folder / end for end in ends if end}
    around = {Path.cwd(), *Path.cwd().parents, *folder.resolve().parents}
    existing = {key: path.resolve() for key, path in guessed.items() if os.path.exists(path)}  # noqa: PTH110
    return found | {key: path for key, path in existing.items() if path not in around}


def find_project(experiment: Experiment, script: UserScript | None) -> Path | None:
    """Return the folder in which the user's code runs; None for a point without such code."""
    if script:
        return script.folder.resolve()
    return Path(experiment.folder).resolve() if custom_components(experiment) else None


@contextmanager
def recorded(
    inputs: dict[str, Path], folder: Path, planned_ns: int, project: Path | None = None
) -> Iterator[None]:
    """Hash the inputs before a run, and store that in its folder after it; raises OSError or RunError.

    project: the folder below which the files that the run reads are hashed, too.
    """
    before = {key: _stamps(path) for key, path in inputs.items()}
    hashes = {key: _hash(inputs[key], stamps) for key, stamps in before.items()}
    started_ns = time_ns()
    openings: list[Opening] = []

    def keep(opening: Opening) -> None:
        openings.append(opening)
        if is_importing():
            _OPENED_AT_IMPORT[project][opening[0]] = opening

    with watching_thread(FileWatch(project, folder, keep)) if project else nullcontext():
        yield
    read: dict[str, object] = {}
    if project:
        ignored = [*inputs.values(), cache_folder(), state_folder()]  # inputs have entries of their own
        openings += [*_OPENED_AT_IMPORT[project].values(), *take_journal(folder)]
        read[OPENED] = _hash_opened(project, openings, ignored, started_ns)
    for key, path in inputs.items():
        if key in MODELS or _stamps(path) == before[key]:
            read[key] = hashes[key]
        elif older := _older(_stamps(path), planned_ns):  # newer files are outputs or caches of the points
            read[key] = _hash(path, older), planned_ns
    write_whole(folder / INPUTS, json.dumps(read, indent=2) + "\n")


def has_same_inputs(inputs: dict[str, Path], folder: Path, moved: Callable[[str], str] = str) -> bool:
    """Say whether a finished point has read these inputs as they are now; raises OSError or ValueError.

    moved: returns a text with the place that its absolute path has if that has moved with the point.
    """
    stored = read_object(folder / INPUTS) if (folder / INPUTS).exists() else None
    if stored:
        stored = {_moved_key(key, moved): value for key, value in stored.items()} | stored
    for key in inputs.keys() & (MODELS if stored is None else stored):
        stamps = _stamps(inputs[key])
        if stored and stamps:
            digest, until_ns = stored[key] if isinstance(stored[key], list) else (stored[key], inf)
            has_changed = digest != _hash(inputs[key], _older(stamps, until_ns))
            if not has_changed and until_ns < inf:
                note(
                    f"note: {folder.parent}: the points write to {key}, so files added there are not compared"
                )
        else:  # of an earlier release, or deleted, in which case the point could not run again
            has_changed = any(one[2] > (folder / SUMMARY).stat().st_mtime_ns for one in stamps)
            if not has_changed and key in MODELS:
                note(f"note: {folder.parent}: the content of {key} was not compared for finished points")
        if has_changed:
            note(f"{folder.parent}: the content of {key} has changed, so finished points run again")
            return False
    return True


def has_same_opened_files(project: Path | None, folder: Path) -> bool:
    """Say whether the files that a point's code has read are unchanged; raises OSError or ValueError."""
    if project is None or not (folder / INPUTS).exists():
        return True
    for top, (digest, names) in read_object(folder / INPUTS).get(OPENED, {}).items():
        if digest != _hash(project, _stamps_of(project / name for name in names)):
            note(f"{folder.parent}: the content of {top} has changed, so finished points run again")
            return False
    return True


def _hash_opened(
    project: Path, openings: list[Opening], ignored: list[Path], started_ns: int
) -> dict[str, tuple[str, list[str]]]:
    """Return the entry OPENED for the files that a run has read and never written."""
    # `torch.save` has no audit event, so a file that was new when it was read counts as written, too.
    now_ns = time_ns()
    written = {path for path, time in openings if time == WRITTEN or started_ns <= time <= now_ns}
    elsewhere = prefixes(*ignored)
    times_read: defaultdict[str, set[tuple[Path, int]]] = defaultdict(set)
    for path, modified_ns in openings:
        file = Path(path)
        is_input = path not in written and not f"{path}/".startswith(elsewhere) and not file.is_dir()
        if is_input and file.is_relative_to(project):
            times_read[file.relative_to(project).parts[0]].add((file, modified_ns))
    entry = {}
    for top, read in sorted(times_read.items()):
        stamps = _stamps_of({file for file, _ in read})
        is_as_read = read == {(file, modified_ns) for file, _, modified_ns, _ in stamps}
        names = [str(file.relative_to(project)) for file, *_ in stamps]
        entry[top] = _hash(project, stamps) if is_as_read else "changed during the run", names
    return entry


def _moved_key(key: str, moved: Callable[[str], str]) -> str:
    is_argument = key.startswith(("'", '"'))
    return ascii(moved(literal_eval(key))) if is_argument else moved(key)


def _stamps(path: Path) -> Stamps:
    run = last_stage(path)
    if any(run.glob("device-*.safetensors")):  # reports and figures change nothing
        files = [*run.glob("device-*.safetensors"), *run.glob("*.py"), run / EXPERIMENT]
    else:
        files = [path, *(one for one in _files_in(path) if one.suffix != ".pyc")]
    return _stamps_of(files)


def _stamps_of(files: Iterable[Path]) -> Stamps:
    found = ((file, file.stat()) for file in sorted(files) if os.access(file, os.R_OK) and file.is_file())
    return tuple((file, one.st_size, one.st_mtime_ns, one.st_ctime_ns) for file, one in found)


def _older(stamps: Stamps, until_ns: float) -> Stamps:
    return tuple(one for one in stamps if one[2] < until_ns)


def _files_in(root: Path) -> Iterator[Path]:
    """Yield the files below a folder; unlike `rglob`, also those of linked folders, once."""
    seen = set(root.resolve().parents)
    for folder, inner, names in os.walk(root, followlinks=True):
        if (real := Path(folder).resolve()) in seen:
            inner.clear()
        else:
            seen.add(real)
            inner.sort()
            yield from (Path(folder, name) for name in names)


@cache
def _hash(root: Path, stamps: Stamps) -> str:
    digest, is_large = sha256(), sum(one[1] for one in stamps) > MAX_HASHED_BYTES
    for file, size, modified_ns, _ in stamps:
        digest.update(ascii((os.path.relpath(file, root), size, is_large and modified_ns)).encode())
        if not is_large:
            with file.open("rb") as stream:
                digest.update(file_digest(stream, "sha256").digest())
    return digest.hexdigest()
