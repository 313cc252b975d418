"""Lets objects take the place of those that another version of Python has stored.

Their hashes cover bytecode, and so cannot be compared. The new object gets the file name of the stored one,
so that finished runs, checkpoints and the points of a sweep still belong to it.
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from protocol.components.objects import ARGUMENTS, PYTHON, UNKNOWN, Header, Snapshot, read_header
from protocol.errors import BadInput
from protocol.host.notes import note


class Replacements:
    """Matches the objects of one call with stored ones, by setting and by the name of function or class."""

    def __init__(self) -> None:
        self._stored: dict[str, Header] = {}
        self._successors: dict[str, str] = {}
        """File name of a stored object -> that of the object in its place."""
        self._earlier_successors: dict[str, str] = {}
        """Like `_successors`, but for replacements that stored runs of this Python version have recorded."""

    def expect(self, files: Iterable[Path]) -> None:
        """Set the object files of the runs to which the next objects belong."""
        self._stored = {}
        self._earlier_successors = {}
        for file in files:
            with suppress(BadInput):  # it is damaged, which loading reports
                self._stored[file.name] = header = read_header(file)
                if header.own_file and header.python == PYTHON:
                    self._earlier_successors[file.name] = header.own_file

    def place(self, file: str, snapshot: Snapshot) -> tuple[str, Snapshot]:
        """Return the file name and the snapshot under which an object continues; raises BadInput."""
        stored = self._predecessor(file, snapshot.header)
        if stored is None:
            return file, snapshot
        self._successors[stored] = file
        header = snapshot.header.model_copy(update={"hashed_by": UNKNOWN, "own_file": file})
        if stored not in self._earlier_successors:
            note(
                f"note: {ARGUMENTS.get(header.key, header.key)}: {header.name} takes the place of {stored} "
                "without a comparison, since hashes depend on the version of Python; it must be the same "
                "object"
            )
        return stored, replace(snapshot, header=header)

    def _predecessor(self, file: str, header: Header) -> str | None:
        if file in self._stored:
            return file if self._stored[file].has_foreign_hash and not header.has_foreign_hash else None
        alike = [
            name
            for name, one in self._stored.items()
            if one.has_foreign_hash and (one.key, one.name) == (header.key, header.name)
            if self._earlier_successors.get(name, file) == file
        ]
        if not alike:  # a new run of a study gets the name that its other runs have
            return next((name for name, successor in self._successors.items() if successor == file), None)
        free = [name for name in alike if self._successors.get(name, file) == file]
        if not free or (len(alike) > 1 and header.key != "log.sinks"):  # the sinks of a run are in order
            raise BadInput(
                f"{ARGUMENTS.get(header.key, header.key)}: several objects are called {header.name}, and "
                "cannot be matched with those that another version of Python has stored; name a new folder"
            )
        return free[0]
