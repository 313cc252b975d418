"""The interface through which a device starts, learns of other devices, and reports.

`Control` implements it with a coordinator, and `hearsay.standalone` without one. `Control` documents the
errors of each method.
"""

from collections.abc import Callable, Collection
from typing import Protocol

from protocol.data.schema import DataSummary, Schema
from protocol.wire.messages.base import Message, Working
from protocol.wire.messages.from_coordinator import ChangeAddress, News, Schedule, Start, Welcome
from protocol.wire.messages.from_device import Done, Failed, Gains, Ready, Report, Scored


class Startup(Protocol):
    """What a device needs before its first round."""

    @property
    def has_key(self) -> bool:
        """Whether connections are encrypted and authenticated."""

    @property
    def expected_keys(self) -> dict[int, str | None]:
        """The keys of neighbours that may dial before their news are read; updated in place."""

    def resolve(self, url: str) -> str:
        """Return the relay's URL as this device dials it."""

    def send_summary(self, summary: DataSummary) -> None:
        """Pass on the summary of this device's data."""

    def wait_for_schema(self, wait_wall_s: float) -> Schema:
        """Return the schema with which all devices encode their own data."""

    def wait_for_start(self, wait_wall_s: float) -> Start | ChangeAddress:
        """After Ready was sent, wait until the rounds begin, or until the device needs another address."""

    def begin(self, welcome: Welcome, ready: Ready) -> None:
        """Note that the rounds begin."""


class NewsFeed(Protocol):
    """What a device learns of the run and of other devices."""

    @property
    def num_checks(self) -> int:
        """Calls of `check`; they stop if the device hangs."""

    @property
    def absent(self) -> bool:
        """Whether no news can arrive at present."""

    @property
    def checkpoint_every(self) -> int:
        """Number of rounds between two checkpoints; 0: none."""

    @property
    def finished(self) -> Collection[int]:
        """Devices that are known not to return; `say_cut_off` keeps this up to date."""

    def news(self) -> list[News]:
        """Return what has happened to other devices since the last call; raises as `check`."""

    def wait(self, wall_s: float) -> None:
        """Wait for news, at most for so long."""

    def check(self) -> None:
        """Raise Leave if the device must stop, or BadInput if it is no longer admitted."""

    def keeps_waiting(self) -> bool:
        """Send the reports that are due; return False if the device must stop."""

    def ask_for_schedule(self, gains: Gains, wait_wall_s: float) -> Schedule | None:
        """Return the tree or ring for the rounds from this one on; None: gossip."""

    def say_given_up(self, devices: Collection[int]) -> None:
        """Say that this device goes on without neighbours that it has awaited, which changes its results."""

    def others_work(self) -> bool:
        """Say whether another device has sent a heartbeat."""


class ReportSink(Protocol):
    """Takes the heartbeats and results of a device."""

    @property
    def has_reported(self) -> bool:
        """Whether this process has sent the report of a round."""

    def say_working(self, working: Working | None) -> None:
        """Send a heartbeat, so that devices that wait for this one keep waiting; None: only check."""

    def say_cut_off(self) -> None:
        """Send a heartbeat while this device waits for lost neighbours; no other device waits for it."""

    def report(self, build: Callable[[], Report], sample: bytes, *, is_urgent: bool = False) -> None:
        """Record the report of a round, with its consensus sample; an urgent one waits for no other."""

    def send(self, message: Message) -> bool:
        """Pass on any other message of the device; False if it was dropped."""

    def send_last(self, message: Scored | Done | Failed) -> bool:
        """Pass on a message that follows the rounds; like a report, it outlasts a lost coordinator."""

    def wait_for_bye(self, done: Done, attend: Callable[[], object] = tuple) -> None:
        """Pass on Done, and wait until no neighbour needs this device; attend: is called meanwhile."""


class Supervisor(Startup, NewsFeed, ReportSink, Protocol):
    """All that a device needs besides frames and files."""
