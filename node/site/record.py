"""The record of what has left a site in one run; docs/site-policy.md describes its files."""

import json
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from time import time

from pydantic import BaseModel, JsonValue, TypeAdapter
from pydantic_core import to_json

from protocol.host.notes import say
from protocol.host.storage.files import flush
from protocol.stored.site import RECORD_EVENTS, RECORD_SETTINGS, RECORD_TOTALS
from protocol.stored.site_privacy import SPENT


class _Total(BaseModel):
    count: int
    time: str
    last: JsonValue


_TOTALS = TypeAdapter(dict[str, _Total])


class DisclosureRecord:
    """Writes the record of a run, and continues that of an earlier process.

    Nothing deletes a record, so it must not grow with the rounds or with the retries of a refused site.
    Whatever recurs is counted, and only its last content is kept.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._events: dict[bytes, str] = {}
        """The lines of the events, by their content without the time."""
        self._totals: dict[str, _Total] = {}
        self._unwritten: dict[str, bytes] = {}
        """Files that a full disk has refused; each later entry tries them again."""
        self._has_failed = False

    @classmethod
    def open(cls, folder: Path) -> "DisclosureRecord":
        """Return the record in a folder."""
        record = cls(folder)
        with suppress(OSError):
            for line in (folder / RECORD_EVENTS).read_bytes().splitlines():
                _, _, content = line.partition(b",")
                record._events[content or line] = line.decode(errors="replace")
        with suppress(OSError, ValueError):
            record._totals = _TOTALS.validate_json((folder / RECORD_TOTALS).read_bytes())
        record.save()
        return record

    def store_settings(self, text: str) -> None:
        """Record the settings of the run."""
        self._write(RECORD_SETTINGS, text.encode(errors="replace"))

    def add(self, event: str, content: object) -> None:
        """Record something that happens once, unless the record has the same already."""
        entry = to_json({"event": event, "content": content}, inf_nan_mode="strings").removeprefix(b"{")
        if entry not in self._events:
            self._events[entry] = f'{{"time":"{_now()}",{entry.decode()}'
            self._write(RECORD_EVENTS, "".join(f"{line}\n" for line in self._events.values()).encode())

    def count(self, event: str, content: object, *, writes: bool = True) -> None:
        """Record something that recurs. Unless `writes` is set, the next entry or `save` writes it."""
        count = self._totals[event].count if event in self._totals else 0
        last = json.loads(to_json(content, inf_nan_mode="strings"))
        self._totals[event] = _Total(count=count + 1, time=_now(), last=last)
        if writes:
            self.save()

    def save(self) -> None:
        """Write the totals."""
        self._write(RECORD_TOTALS, _TOTALS.dump_json(self._totals, indent=2) + b"\n")

    def _write(self, name: str, content: bytes) -> None:
        self._unwritten[name] = content
        try:
            self.folder.mkdir(parents=True, exist_ok=True)
            for file in list(self._unwritten):
                draft = self.folder / f".{file}.new"  # one name, so that kills leave no more drafts
                draft.write_bytes(self._unwritten[file])
                if file != RECORD_TOTALS or SPENT in self._totals:  # the total epsilon of a site needs it
                    flush(draft)
                draft.replace(self.folder / file)
                del self._unwritten[file]
        except OSError as error:
            if not self._has_failed:
                say(f"warning: {self.folder}: the record cannot be written for now ({error.strerror})")
            self._has_failed = True


def _now() -> str:
    return datetime.fromtimestamp(time(), UTC).isoformat(timespec="seconds")
