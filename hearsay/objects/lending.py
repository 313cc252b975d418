"""The objects of one call of the Python API, in a temporary folder from which devices load them."""

import os
import shutil
import subprocess
import tempfile
import warnings
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import cached_property
from pathlib import Path
from threading import Lock

from hearsay.objects.origin import is_importable, is_installed
from hearsay.objects.replacement import Replacements
from protocol.components.loader import file_of, is_importing, name_of
from protocol.components.objects import (
    ARGUMENTS,
    LENT,
    SUFFIX,
    Snapshot,
    is_object,
    require_complete,
    snapshots,
)
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import custom_components, object_files
from protocol.experiment.files.toml_file import with_values

_announcing = Lock()
"""Held to change the environment variable: calls may run in several threads."""


class Objects:
    """Gives objects names of custom components, which are valid until the context ends."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._names: dict[str, str] = {}
        """Name with the temporary folder -> name that keeps the snapshot."""
        self._snapshots: dict[str, Snapshot] = {}
        """Those that the call uses, by file name."""
        self._imported: dict[str, str] = {}
        """`FILE:NAME` -> its state after an import."""
        self._replacements = Replacements()

    @classmethod
    @contextmanager
    def open(cls) -> "Iterator[Objects]":
        """Yield an empty collection; its folder is created for the first object, and removed at the end."""
        with ExitStack() as stack:
            yield cls(stack)

    def continue_in(self, folder: Path, *runs: str) -> None:
        """Say that the next objects belong to stored runs, if there are any; runs: patterns in the folder."""
        known = runs if os.path.isdir(folder) else ()  # noqa: PTH112  # unlike `glob`, it takes any name
        self._replacements.expect(sorted(file for run in known for file in folder.glob(f"{run}/*{SUFFIX}")))

    def name(self, part: object, key: str) -> str:
        """Return `FILE:NAME` for the value of a setting that takes custom components; raises BadInput."""
        if isinstance(part, str):  # perhaps from `load_experiment`
            file = file_of(part)
            return self._write(part, key) if file and is_object(file) and file.name in snapshots else part
        self._warn_of_late_imports(part, key)
        if not callable(part) or not is_importable(part):
            return self._write(self._snapshot(part, key), key)
        name = name_of(part, key)
        if is_installed(part) or self._is_as_imported(part, name, key):
            return name
        try:
            snapshot = self._snapshot(part, key)
        except BadInput as error:  # the difference may be harmless, such as a time stamp
            warnings.warn(
                f"{error}. Devices import its file instead, which gives it other values than it has now",
                stacklevel=2,
            )
            return name
        return self._write(snapshot, key)

    def lend(self, experiments: Iterable[Experiment], *, required: bool = True) -> None:
        """Let devices load the objects and values that object files lack.

        required: whether to raise BadInput if this process lacks them, too.
        """
        for file in dict.fromkeys(one for each in experiments for one in object_files(each).values()):
            if required:
                require_complete(file)
            self._lend(file)

    def recognise(self, experiment: Experiment, given: Mapping[str, object], folder: Path) -> None:
        """Take objects of a stored run again, by key; raises BadInput unless they are the same."""
        stored = object_files(experiment)
        self._replacements.expect(stored.values())
        for key, part in given.items():
            argument = ARGUMENTS.get(key, key)
            files = [file.name for one, file in stored.items() if key in (one, one.rpartition(".")[0])]
            if not files:
                raise BadInput(
                    f"{argument}: the run in {folder} was started without an object for this argument; "
                    "remove it"
                )
            for one in part if key == "log.sinks" and isinstance(part, list | tuple) else [part]:
                if self._placed(self._snapshot(one, key)) not in files:
                    raise BadInput(
                        f"{argument}: differs from the object of the run in {folder}, in its code or its "
                        f"values; pass that one, or start a new run"
                    )

    def detached(self, experiment: Experiment) -> Experiment:
        """Return an experiment that keeps its objects in memory, for use after this context."""
        own = custom_components(experiment)
        return with_values(experiment, {key: self._names[n] for key, n in own.items() if n in self._names})

    def _warn_of_late_imports(self, part: object, key: str) -> None:
        from hearsay.objects.fresh_import import late_imports

        is_data = key == "data.kind" and not callable(part)  # it may have millions of items
        for name, value in ({} if is_data else late_imports(part)).items():
            if not self._is_as_imported(value, name, key):
                warnings.warn(
                    f"{ARGUMENTS.get(key, key)}: imports {name.replace(':', '.')} inside a function, so "
                    "devices do not get its current value; move the import to the top of the file",
                    stacklevel=2,
                )

    def _is_as_imported(self, part: object, name: str, key: str) -> bool:
        from hearsay.objects.fresh_import import current_state, imported_state

        if is_importing():  # the new process would import the file that makes this call, and so on
            return True
        if name not in self._imported:
            self._imported[name] = imported_state(name, key)
        return current_state(part) == self._imported[name]

    def _snapshot(self, part: object, key: str) -> str:
        from hearsay.objects.snapshot import take_snapshot  # only now is cloudpickle needed

        name = take_snapshot(part, key)
        self._snapshots[name.rpartition(":")[0]] = name.snapshot
        return name

    def _placed(self, name: str) -> str:
        """Register a serialised object, and return its file name: that of any stored one it replaces."""
        own = Path(name.rpartition(":")[0]).name
        file, snapshot = self._replacements.place(own, snapshots[own])
        self._snapshots[file] = snapshots[file] = snapshot
        return file

    def _write(self, name: str, key: str) -> str:
        """Write the object file of a snapshot; return its name with the folder."""
        from hearsay.objects.snapshot import ObjectName

        file, function = self._placed(name), name.rpartition(":")[2]
        kept = ObjectName(f"{file}:{function}")
        kept.snapshot = snapshot = snapshots[file]
        with _writing(key), (path := self._folder / file).open("wb") as stream:
            stream.writelines([snapshot.header.line(), snapshot.stored])
        self._names[f"{path}:{function}"] = kept
        return f"{path}:{function}"

    def _lend(self, file: Path) -> None:
        if (snapshot := snapshots.get(file.name)) and snapshot.header.takes_loan:
            self._snapshots[file.name] = snapshot
            with _writing(snapshot.header.key), (self._lent / file.name).open("wb") as stream:
                stream.writelines([snapshot.header.line(), snapshot.complete])

    @cached_property
    def _folder(self) -> Path:
        return self._stack.enter_context(_temporary_folder())

    @cached_property
    def _lent(self) -> Path:
        """The folder of complete pickles, which processes find in their environment."""
        folder = self._folder / "complete"
        folder.mkdir()
        _announce(str(folder), is_there=True)
        self._stack.callback(_announce, str(folder), is_there=False)
        return folder


@contextmanager
def _writing(key: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise BadInput(
            f"{ARGUMENTS.get(key, key)}: its temporary copy cannot be written ({error.strerror}); set TMPDIR "
            f"to a folder with enough space"
        ) from error


def _announce(folder: str, *, is_there: bool) -> None:
    with _announcing:
        others = [one for one in os.environ.get(LENT, "").split(os.pathsep) if one not in ("", folder)]
        if folders := others + [folder] * is_there:
            os.environ[LENT] = os.pathsep.join(folders)
        else:
            os.environ.pop(LENT, None)


@contextmanager
def _temporary_folder() -> Iterator[Path]:
    """Yield a folder that only this user can enter. It is removed even if this process is killed.

    Notebook kernels often are. So a shell in a session of its own removes it when its input ends.
    """
    folder = Path(tempfile.mkdtemp(prefix="hearsay-objects-")).resolve()
    try:
        watcher = subprocess.Popen(  # noqa: S603
            ["/bin/sh", "-c", 'trap "" HUP INT TERM; read line; rm -rf -- "$0"', folder],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        try:
            yield folder
        finally:
            watcher.communicate(b"\n")  # a forked child of this process may keep the pipe open
    finally:
        shutil.rmtree(folder, ignore_errors=True)
