"""The event loop of an exchange: receives frames, handles coordinator messages, keeps the deadline."""

from collections.abc import Callable
from contextlib import nullcontext, suppress
from math import inf
from time import monotonic
from typing import Protocol

from node.control.control import FLUSH_WALL_S, SLICE_WALL_S, Terminated
from node.control.supervisor import NewsFeed
from node.host.stopwatch import Stopwatch
from node.peers.inbox import Inbox, SyncInbox
from node.peers.membership import Membership
from node.peers.neighbours import Peers
from node.radio.radio import DeviceRadio
from node.transport.transport import Outlook, PeerLost
from protocol.errors import RunError
from protocol.experiment.sections.runtime import HEARTBEAT_WALL_S
from protocol.host.progress import report_progress
from protocol.host.running_clock import RunningClock
from protocol.wire.frame import MAX_ROUND_ENDS
from protocol.wire.messages.from_coordinator import Schedule
from protocol.wire.messages.from_device import Gains


class Exchange(Protocol):
    """An exchange of frames with neighbours; it lasts until no more frames are awaited."""

    def advance(self, watch: Stopwatch) -> bool:
        """Process received frames: channel, ACK, accumulation; return True once no more can come."""

    def end(self) -> float:
        """Return the simulated end of the exchange [s]."""


class ExchangeLoop:
    """Runs all exchanges of one device, with its neighbours, clocks and coordinator connection."""

    def __init__(
        self,
        peers: Peers[Inbox],
        membership: Membership,
        radio: DeviceRadio,
        control: NewsFeed,
        watch: Stopwatch,
        liveness_wall_s: float,
        *,
        limit_wall_s: float = inf,
    ) -> None:
        """limit_wall_s: longest time of an exchange, whatever progress there is."""
        self._peers = peers
        self._membership = membership
        self._radio = radio
        self._control = control
        self.watch = watch
        self._pacer = radio.meter.pacer
        self._liveness_wall_s = liveness_wall_s
        self._limit_wall_s = limit_wall_s
        self._sleep_slice_wall_s = max(SLICE_WALL_S, min(HEARTBEAT_WALL_S, liveness_wall_s / 4))
        self.is_stalled = False
        """Whether the current wait has had no progress for half of its time."""
        self.has_reached_limit = False
        """Whether the current wait has lasted for `limit_wall_s`."""

    @property
    def checkpoint_every(self) -> int:
        """Number of rounds between two checkpoints; 0: none."""
        return self._control.checkpoint_every

    def pace(self) -> None:
        """With a paced clock, wait until the host's clock has reached this device's simulated time."""
        self._pacer.wait_until(self._radio.meter.air_s, self._membership)
        self.watch.lap("pace")

    def end_round(self) -> int:
        """Wait for the simulated end of the round; return how many deadlines the host missed in it."""
        self.pace()
        return self._pacer.missed()

    def run(self, exchange: Exchange, give_up: Callable[[], object]) -> None:
        """Receive frames until the exchange is complete, then advance the simulated clock to its end.

        give_up: called if the exchange is not complete after `runtime.liveness_wall_s` without progress, or
        if all awaited neighbours have closed their connections; the exchange must then complete.
        Raises Leave when the coordinator ends the run, or is absent for longer than the grace period.
        """
        try:
            self._receive(exchange.advance, give_up)
        except PeerLost as parted:
            # Even if the run has failed meanwhile, the coordinator must learn which neighbour was silent.
            with suppress(RunError) if parted.silent else nullcontext():
                self._await_reason(0.0 if parted.silent else FLUSH_WALL_S)
            raise
        self._radio.end_exchange(exchange.end())

    def sleep_while(self, is_pending: Callable[[], bool], give_up: Callable[[], object]) -> float:
        """Wait for a frame that may come rounds later; return the seconds, which are in no stage yet.

        As in `run`, frames and news end the wait at once. But it looks at signals and timeouts less often.
        """
        before_wall_s = self.watch.stages()["wait"]
        self._receive(lambda _: not is_pending(), give_up, sleeps=True)
        slept_wall_s = self.watch.stages()["wait"] - before_wall_s
        self.watch.add("wait", -slept_wall_s)
        return slept_wall_s

    def ask_for_schedule(self, gains: Gains) -> Schedule | None:
        """Report the neighbours' SNRs to the coordinator; return the new schedule, None without an answer."""
        schedule = self._control.ask_for_schedule(gains, self._liveness_wall_s)
        self.watch.lap("wait")
        return schedule

    def _receive(
        self, advance: Callable[[Stopwatch], bool], give_up: Callable[[], object], *, sleeps: bool = False
    ) -> None:
        peers, membership, watch = self._peers, self._membership, self.watch
        membership.handle_news()
        watch.lap("send")
        longest_s = self._sleep_slice_wall_s if sleeps else SLICE_WALL_S
        clock = RunningClock(monotonic, max_gap_s=longest_s)
        awaited_round = peers.inbox.round + MAX_ROUND_ENDS * sleeps
        # A neighbour that was silent may be back: its frames count although they are not awaited.
        peers.drain()
        limit_s = 0.0 if peers.is_alone else self._limit_wall_s
        next_look, deadline = SLICE_WALL_S, min(self._liveness_wall_s, limit_s)
        inbox, self.is_stalled = peers.inbox, False
        self.has_reached_limit = False
        num_taken = num_seen = inbox.num_buckets_taken if isinstance(inbox, SyncInbox) else 0
        while not advance(watch):
            if isinstance(inbox, SyncInbox) and inbox.num_buckets_taken > num_taken:
                num_taken, deadline = inbox.num_buckets_taken, min(clock() + self._liveness_wall_s, limit_s)
            # The grace time of an absent coordinator counts only short waits in full.
            slice_s = longest_s if sleeps and not self._control.absent else SLICE_WALL_S
            received = peers.receive(min(deadline - clock(), slice_s))
            watch.lap("wait")
            now = clock()
            if not received or now >= next_look:  # the latter if frames keep coming
                is_slow = membership.handle_news(awaited_round)
                outlook = peers.look(awaited_round)
                if outlook is Outlook.ARRIVING or num_taken > num_seen:
                    num_seen = num_taken
                    report_progress()  # others may wait for this device meanwhile
                if outlook is Outlook.CLOSED and not received:
                    give_up()
                elif is_slow or outlook in (Outlook.ARRIVING, Outlook.WORKING):
                    deadline = min(now + self._liveness_wall_s, limit_s)
                next_look = now + SLICE_WALL_S
            self.is_stalled = deadline - now < self._liveness_wall_s / 2
            self.has_reached_limit = now >= self._limit_wall_s
            if now >= deadline:
                if now < limit_s:  # else the experiment asks for it
                    self._control.say_given_up(inbox.waiting_for())
                give_up()
        peers.settle()
        watch.lap("wait")

    def _await_reason(self, wait_wall_s: float) -> None:
        """Wait for the coordinator's reason why a neighbour is gone; raises Leave if it ends the run."""
        clock, deadline = RunningClock(monotonic), wait_wall_s
        while True:
            try:
                self._membership.handle_news()
            except Terminated:
                # Either the user ends the run, and the coordinator is about to say so. Or a launcher such as
                # torchrun stops all its devices because that neighbour ended: the caller then reports which.
                deadline = min(deadline, clock() + SLICE_WALL_S)
            left_s = deadline - clock()
            if left_s <= 0:
                return
            self._control.wait(min(left_s, SLICE_WALL_S))
