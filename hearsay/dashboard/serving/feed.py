"""What open pages are told of the runs in a folder. Nothing is read while no page asks.

All of it runs in the server's one thread, in short steps between which other requests are answered.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf
from pathlib import Path
from time import monotonic, process_time
from typing import TYPE_CHECKING, TypeAlias

from hearsay.dashboard.catalogue import Catalogue
from hearsay.dashboard.documents import encode, frames_document, run_document
from hearsay.dashboard.follower import Follower

if TYPE_CHECKING:
    from hearsay.dashboard.sweep_follower import SweepFollower

_Followed: TypeAlias = "Follower | SweepFollower"

MAX_RUNS = 12
"""Most runs that one page follows."""
MAX_IDLE = 3
"""Runs that stay in memory though no page shows them."""
STEP_WALL_S = 0.02
TURN_WALL_S = 0.001
"""Pause between two steps. A request takes many turns of the event loop, and gets them all in it."""
LAST_WALL_S = 0.25
"""The last step, before the server ends."""
CLOSING_WALL_S = 5.0
"""How long the end waits for a browser that does not respond."""
LOOK_WALL_S = 0.1
FIRST_WALL_S = 0.25
"""How long a log is read before a page gets its beginning."""
PAUSE_WALL_S = 0.6
"""Least time between two searches for runs, and between two documents of a run."""
AMID_ROUND_WALL_S = 5.0
"""Further pause before a document that has neither a new round nor an incident."""
MAX_SHARE = 0.1
"""Share of a processor that either may take; with very many runs or links the pauses are longer."""


@dataclass
class _Document:
    text: bytes = b""
    version: int = 0
    """Of the follower that it was made of."""
    headline: object = None
    """Likewise."""
    due_s: float = -inf
    """When the next one may be made."""


class Feed:
    """The runs of a catalogue, shared by all pages."""

    def __init__(self, catalogue: Catalogue) -> None:
        self._catalogue = catalogue
        self._index = _Document()
        self._runs: dict[str, tuple[_Followed, _Document]] = {}
        """Runs and sweeps by id; the one that was used last is last."""
        self._users = Counter[str]()
        self.num_pages = 0
        self.num_lingering = 0
        """Pages that may still send requests, since they have not confirmed the end."""
        self.is_ending = False

    def index(self, *, at_once: bool = False) -> bytes:
        """Return the list of runs; at_once: even if the last search was a moment ago."""
        if at_once or monotonic() >= self._index.due_s:
            is_first = not self._index.text  # which has to read all settings
            with _paced(self._index):
                self._catalogue.search()
                self._index.text = encode(self._catalogue.index())
            if is_first:
                self._index.due_s = monotonic() + PAUSE_WALL_S
        return self._index.text

    async def run(self, id_: str) -> bytes | None:
        """Return the document of a run after its whole log; None if there is no such run."""
        follower = await self._caught_up(id_)
        return encode(run_document(id_, follower)) if isinstance(follower, Follower) else None

    async def frames(self, id_: str) -> bytes | None:
        """Return the frames of a run as far as a page has them, or else of its whole log; None likewise."""
        follower = (
            self._runs[id_][0] if self._users[id_] and id_ in self._runs else await self._caught_up(id_)
        )
        return encode(frames_document(follower)) if isinstance(follower, Follower) else None

    async def events(self, ids: Sequence[str], *, lingers: bool = False) -> AsyncIterator[bytes]:
        """Yield server-sent events with the list and some runs or sweeps whenever they change, then "end".

        lingers: whether the stream then stays open until the client closes it.
        """
        sent: dict[str | None, bytes] = {}
        self.num_pages += 1
        self.num_lingering += lingers
        try:
            with self._using(ids):
                while True:
                    is_last, has_more = self.is_ending, False
                    if (index := self.index()) != sent.get(None):
                        sent[None] = index
                        yield _event("runs", index)
                    for id_ in ids:
                        text, is_behind = self._step(id_, is_last=is_last)
                        has_more |= is_behind
                        if text and text is not sent.get(id_):
                            sent[id_] = text
                            yield _event("sweep" if id_ in self._catalogue.sweeps else "run", text)
                    if is_last:
                        yield _event("end", b"{}")
                        if lingers:
                            await asyncio.sleep(CLOSING_WALL_S)  # cancelled when the client disconnects
                        return
                    await asyncio.sleep(TURN_WALL_S if has_more else LOOK_WALL_S)
        finally:
            self.num_pages -= 1
            self.num_lingering -= lingers

    def close(self) -> None:
        """Close all logs."""
        for follower, _ in self._runs.values():
            follower.close()

    def _step(self, id_: str, *, is_last: bool) -> tuple[bytes, bool]:
        """Read on in a run; return its newest document, empty if there is none, and whether more waits."""
        if (follower := self._follower(id_)) is None:
            return b"", False
        has_more, document = follower.advance(LAST_WALL_S if is_last else STEP_WALL_S), self._runs[id_][1]
        due_s = document.due_s + (AMID_ROUND_WALL_S if document.headline == follower.headline else 0)
        is_due = is_last or monotonic() >= due_s or not (has_more or document.text)
        is_between_readings = has_more and not follower.is_readable
        if is_due and document.version != follower.version and not is_between_readings:
            with _paced(document):
                made = (
                    run_document(id_, follower) if isinstance(follower, Follower) else follower.document(id_)
                )
                document.text, document.version = encode(made), follower.version
            document.headline = follower.headline
        return document.text, has_more

    async def _caught_up(self, id_: str) -> "_Followed | None":
        self.index(at_once=True)
        with self._using([id_]):
            while (follower := self._follower(id_)) and not self.is_ending and follower.advance(STEP_WALL_S):
                await asyncio.sleep(TURN_WALL_S)
            return follower

    def _follower(self, id_: str) -> "_Followed | None":
        folder = self._catalogue.sweeps.get(id_) or self._catalogue.folders.get(id_)
        known = self._runs.pop(id_, None)
        if known and known[0].folder != folder:
            known[0].close()
            known = None
        if folder is None:
            return None
        first = _Document(due_s=monotonic() + FIRST_WALL_S)
        self._runs[id_] = known or (self._new_follower(id_, folder), first)
        return self._runs[id_][0]

    def _new_follower(self, id_: str, folder: Path) -> _Followed:
        if id_ not in self._catalogue.sweeps:
            return Follower(folder, self._catalogue.root)
        from hearsay.dashboard.sweep_follower import (
            SweepFollower,  # slow to import, and a run needs none of it
        )

        return SweepFollower(folder, self._catalogue.root)

    @contextmanager
    def _using(self, ids: Sequence[str]) -> Iterator[None]:
        """Keep some runs in memory, and forget those that have not been used for longest."""
        self._users += Counter(ids)
        for id_ in [id_ for id_ in self._runs if not self._users[id_]][:-MAX_IDLE]:
            self._runs.pop(id_)[0].close()
        try:
            yield
        finally:
            self._users -= Counter(ids)


@contextmanager
def _paced(document: _Document) -> Iterator[None]:
    """Set when the next document is due, by how much work this one is."""
    begun_s, used_s = monotonic(), process_time()
    yield
    document.due_s = begun_s + max(PAUSE_WALL_S, (process_time() - used_s) / MAX_SHARE)


def _event(name: str, data: bytes) -> bytes:
    return b"event: %s\ndata: %s\n\n" % (name.encode(), data)
