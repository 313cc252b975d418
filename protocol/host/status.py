"""The status of a site or coordinator, which its process keeps up to date in its folder."""
# See docs/decisions/sites.md#the-status-file

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from math import inf
from pathlib import Path
from time import time
from typing import ClassVar, Literal, TypeAlias

from pydantic import BaseModel, NonNegativeInt

from protocol.errors import HearsayError
from protocol.host.threads import start_thread

STATUS = ".status.json"
LOOK_WALL_S, REFRESH_WALL_S = 1.0, 10.0
"""The file is written so often while the status changes, and while it does not."""
Active: TypeAlias = Literal["waiting", "starting", "training", "isolated", "finishing"]
State: TypeAlias = Literal[Active, "finished", "stopped", "failed", "dead", "unresponsive", "unknown"]


class Note(BaseModel):
    """An error or warning, with its Unix time."""

    message: str
    time_s: float


class LastRun(BaseModel):
    """How the previous run of a site has ended; a restarted site keeps it until it trains again."""

    run_id: str | None
    state: Literal["finished", "stopped", "failed"]
    round: int | None = None
    detail: str = ""


class Status(BaseModel):
    """What a process reports of itself; docs/rules/fleet.md describes the fields."""

    role: Literal["site", "coordinator"] = "site"
    state: State = "starting"
    detail: str = ""
    run_id: str | None = None
    device: int | None = None
    round: int | None = None
    rounds: int | None = None
    active_devices: int | None = None
    metrics: dict[str, float | None] = {}
    heard_time_s: dict[int, float | None] = {}
    last_error: Note | None = None
    last_warning: Note | None = None
    last_run: LastRun | None = None
    coordinator_connected: bool | None = None
    host: str = ""
    pid: NonNegativeInt = 0
    time_s: float = 0.0


def this_host() -> str:
    """Return a name of the scope in which process ids are valid; a container has its own."""
    with suppress(OSError):
        return f"{os.uname().nodename} {Path('/proc/self/ns/pid').readlink()}"
    return os.uname().nodename


class StatusKeeper:
    """Holds a status in memory. A thread writes it, so that a slow disk delays no round."""

    newest: ClassVar["StatusKeeper | None"] = None
    """The one that the metrics of this process show."""

    def __init__(self, folder: Path | None = None) -> None:
        self.folder, self.status = folder, Status()
        self.observe: Callable[[], dict[str, object]] = dict
        """Returns the fields that are read on demand; other threads call it."""

    def update(self, **fields: object) -> None:
        """Change fields of the status."""
        self.status = self.status.model_copy(update=fields)

    def note(self, field: Literal["last_error", "last_warning"], line: str) -> None:
        """Keep a line, also for later processes."""
        self.update(**{field: Note(message=line[:2000].encode(errors="replace").decode(), time_s=time())})

    def fail(self, line: str) -> None:
        """Note an error that keeps the process from its work."""
        self.note("last_error", line)
        self.update(state="failed", detail="")

    def read(self) -> Status:
        """Return the present status."""
        return self.status.model_copy(update=self.observe())

    def _write(self) -> None:
        if self.folder:
            with suppress(OSError, ValueError):  # on a full disk the file grows old, which readers report
                draft = self.folder / f"{STATUS}.new"  # one name, so that kills leave no more drafts
                draft.write_bytes(
                    self.read().model_copy(update={"time_s": time()}).model_dump_json().encode()
                )
                draft.replace(self.folder / STATUS)

    def _refresh(self, has_ended: threading.Event) -> None:
        written, age_s = None, inf
        while not has_ended.wait(LOOK_WALL_S):
            age_s += LOOK_WALL_S
            if (status := self.read()) != written or age_s >= REFRESH_WALL_S:
                written, age_s = status, 0.0
                self._write()


_current = ContextVar[StatusKeeper | None]("status", default=None)


def own_status() -> StatusKeeper:
    """Return the keeper of this thread; outside `keeping_status`, one that no one reads."""
    return _current.get() or StatusKeeper()


def _last_run(before: Status) -> LastRun | None:
    """Return how a site's last run has ended, from the status of its previous process."""
    if before.role != "site":
        return None
    if before.state == "failed" and before.last_error:
        reason = before.last_error.message
        return LastRun(run_id=before.run_id, state="failed", round=before.round, detail=reason)
    if before.round is not None and (before.state == "finished" or before.state == "stopped"):
        return LastRun(run_id=before.run_id, state=before.state, round=before.round, detail=before.detail)
    return before.last_run


@contextmanager
def keeping_status(folder: Path | None, *stops: type[Exception], **fields: object) -> Iterator[StatusKeeper]:
    """Keep a status in a folder, with the exception that ends the context; stops: those that are no error."""
    keeper, has_ended = StatusKeeper(folder and folder.absolute()), threading.Event()
    keeper.update(host=this_host(), pid=os.getpid(), **fields)
    if folder:
        with suppress(OSError, ValueError):
            before = Status.model_validate_json((folder / STATUS).read_bytes())
            keeper.update(last_error=before.last_error, last_warning=before.last_warning)
            keeper.update(heard_time_s=before.heard_time_s, last_run=_last_run(before))
            if before.state in ("training", "isolated", "unresponsive"):
                keeper.note("last_error", f"process {before.pid} was lost in run {before.run_id}")
    keeper._write()
    thread, StatusKeeper.newest = start_thread("status", keeper._refresh, has_ended), keeper
    _current.set(keeper)
    try:
        yield keeper
    except BaseException as error:
        if isinstance(error, (KeyboardInterrupt, *stops)):
            keeper.update(state="stopped", detail=str(error))
        elif getattr(error, "code", 1) or not isinstance(error, SystemExit):
            keeper.fail(str(error) if isinstance(error, HearsayError) else f"{type(error).__name__}: {error}")
        raise
    finally:
        _current.set(None)  # not `reset`, since a notebook may leave in another context
        has_ended.set()
        thread.join()
        keeper.status, keeper.observe = keeper.read(), dict  # releases the model
        keeper.update(coordinator_connected=None)
        keeper._write()
