"""Reduces a vector over all connected devices: up a spanning tree, and the root's result back down.

A device cuts its edges to lost neighbours. Cuts spread and only grow, so all devices arrive at the same tree,
and values count only for the cut under which they were sent. A neighbour that has moved on answers within
its next exchange or call, with the result if it has one.
"""
# See docs/decisions/scripts.md#collective-calls

from collections.abc import Callable, Collection, Sequence
from functools import lru_cache, partial, reduce
from math import inf
from time import monotonic
from typing import TypeAlias

from node.aggregation.collective.spanning_tree import find_place
from node.control.control import SLICE_WALL_S
from node.control.supervisor import Supervisor
from node.peers.inbox import Inbox
from node.peers.membership import Membership
from node.peers.neighbours import Peers
from node.transport.transport import Outlook
from protocol.experiment.experiment import Experiment
from protocol.host.progress import report_progress
from protocol.host.running_clock import RunningClock
from protocol.wire.notice import MAX_NOTICE_BYTES, NO_VALUES, Activity, Notice, Position, Status

MAX_RESULTS = 64
"""Results that are kept for devices that are behind; only the newest bucket of a model is among them."""
PATIENCE = 1.5
"""Liveness timeouts until a neighbour is left out; it reads no frames while it waits for a schedule."""

Combine: TypeAlias = Callable[[Notice, Notice], Notice]
"""Joins the values and models of two notices."""
Finish: TypeAlias = Callable[[Notice], Notice]
"""Turns what the root has joined into the result."""


class Reducer:
    """One device's part in all reductions of a run."""

    def __init__(
        self,
        experiment: Experiment,
        edges: Sequence[tuple[int, int]],
        peers: Peers[Inbox],
        membership: Membership,
        control: Supervisor,
    ) -> None:
        self._experiment, self._peers, self._membership, self._control = (
            experiment,
            peers,
            membership,
            control,
        )
        self.edges, self.place = edges, lru_cache(2)(partial(find_place, edges))
        me = peers.device
        self._bits = {a + b - me: 1 << rank for rank, (a, b) in enumerate(edges) if me in (a, b)}
        self.position = Position(0)
        self.activity, self.active_since = Activity.TRAINING, 0
        """What this device does from that round on; before it, it was training."""
        self.joined_round = -1
        """The round in which it has returned; its script may have skipped the calls of that round."""
        self.source: int | None = None
        """The neighbour from which the last result came; None at the root."""
        self._cut: int | None = None
        """None outside a reduction."""
        self._announced, self._has_sent = -1, False
        """The cut that the neighbours know, and whether the parent has the values for it."""
        self._waiting: dict[int, Notice] = {}
        self._values: dict[int, Notice] = {}
        self._answers: dict[int, Notice] = {}
        self._said_s = monotonic()
        self._heard: set[int] = set()
        self._results: dict[Position, Notice] = {}
        self._followers: set[int] = set()
        """Neighbours that this device has passed since the last reduction; they still wait in their call."""
        self._driven: set[int] = set()
        """Neighbours that wait in a collective call, but have said that devices beyond them still train."""
        peers.on_notice = self._receive

    @property
    def silent(self) -> set[int]:
        """Neighbours that are left out, although they are not known to have ended."""
        peers = self._peers
        return {device for device in peers.unheard - peers.left if not peers.inbox.is_dead(device)}

    def waiting_for(self) -> list[int]:
        """Return the neighbours that have not reached the current reduction; none outside one."""
        if (cut := self._cut) is None:
            return []
        arrived = {device for device, one in self._waiting.items() if one.position == self.position}
        return [device for device, bit in self._bits.items() if not (cut & bit or device in arrived)]

    def have_neighbours_ended(self) -> bool:
        """Say whether the neighbours and theirs have finished, or wait in a call that this one has not made.

        Restarted ones need not have, since they may repeat their loops as well.
        """
        waiting = set[int]()
        if self.position.round != self.joined_round:  # else its script has skipped that call
            waiting = {device for device, one in self._waiting.items() if one.position == self.position}
        ended, training = self._sort_neighbours(waiting)
        is_driven = any(not self._peers.is_gone(device) for device in self._driven)
        return bool(ended) and not training and not is_driven

    def _sort_neighbours(self, waiting: Collection[int]) -> tuple[set[int], set[int]]:
        """Return the neighbours whose loops have ended, and those that still train in their first process."""
        peers = self._peers
        finished = peers.left.union(self._control.finished).intersection(self._bits)
        lost = {device for device in self._bits if peers.is_gone(device)} - finished
        self._followers -= lost
        ended = finished.union(self._followers, waiting) - lost
        return ended, {
            device for device in self._bits.keys() - ended - lost if not self._is_restarted(device)
        }

    def _is_restarted(self, device: int) -> bool:
        neighbour = self._peers.neighbours.get(device)
        return neighbour is not None and neighbour.incarnation > 0

    def _do_others_train(self, receiver: int) -> bool:
        """Say whether a restarted neighbour must not take this device's wait for the end of the run."""
        ended, training = self._sort_neighbours(self._waiting)
        aggregation = self._experiment.aggregation
        always_waits = self._peers.device < aggregation.num_servers and not aggregation.server_trains
        return bool(training) or (always_waits and not ended - {receiver})

    @property
    def furthest_position(self) -> Position:
        """The latest reduction in which this device or a neighbour waits."""
        return max([self.position, *(one.position for one in self._waiting.values())])

    def announce(self) -> None:
        """Between two reductions, tell all neighbours which one is next, also those that were left out."""
        self._send(self._bits, Status.WAITING)
        self._peers.settle()

    def move_to(self, position: Position) -> None:
        """Go to the next reduction, and answer the neighbours that wait in earlier ones."""
        self.position = position
        for device in [device for device, one in self._waiting.items() if one.position < position]:
            self._answer(device, self._waiting.pop(device))

    def reduce(
        self, own: Notice, combine: Combine, cut: int = 0, *, finish: Finish = lambda joined: joined
    ) -> Notice | dict[int, Notice]:
        """Return the result, or else the neighbours' notices once one has passed; raises Leave."""
        # After a checkpoint, the inbox would drop early frames. No frames follow a device's last call.
        if self._peers.inbox.round < self.position.round - 1 - self._peers.awaits_leaving:
            self._membership.join(self.position.round)
        self._cut, self._answers, self._announced, self._has_sent = cut, {}, -1, False
        try:
            return self._wait(partial(self._advance, own, combine, finish))
        finally:
            self._cut, self._answers = None, {}
            self._values = {n: one for n, one in self._values.items() if one.position > self.position}

    def _wait(self, advance: Callable[[], Notice | dict[int, Notice] | None]) -> Notice | dict[int, Notice]:
        peers, runtime, clock = self._peers, self._experiment.runtime, RunningClock(monotonic)
        is_lockstep = not (self._experiment.links_change or self._experiment.aggregation.staleness_rounds)
        round_ = self.position.round if is_lockstep else 2**32
        # Only such a call gives the stragglers of a server its model.
        limit_s = inf if self._experiment.has_server_deadline else runtime.round_deadline_wall_s
        heard_s, looked_s, received_s, quiet_s = dict.fromkeys(self._bits, 0.0), 0.0, 0.0, 0.0
        report_progress()  # frequent calls may keep a script's heartbeat thread from running
        self._membership.handle_news()
        peers.drain()
        while (outcome := advance()) is None:
            if monotonic() >= self._said_s + runtime.heartbeat_wall_s:  # the last round is not reported yet
                self._said_s = monotonic()
                self._control.say_cut_off()
            has_received, now_s = peers.receive(min(SLICE_WALL_S, runtime.heartbeat_wall_s)), clock()
            heard_s |= dict.fromkeys(self._heard, now_s)
            self._heard, received_s = set(), now_s if has_received else received_s
            if has_received and now_s < looked_s + SLICE_WALL_S:
                continue
            is_slow, outlook = self._membership.handle_news(round_), peers.look(round_)
            if is_arriving := outlook is Outlook.ARRIVING and received_s < looked_s:  # of a large frame
                report_progress()
            looked_s = now_s
            if is_arriving or ((is_slow or outlook is Outlook.WORKING) and now_s < limit_s):
                heard_s, quiet_s = dict.fromkeys(heard_s, now_s), now_s
            elif now_s > quiet_s + runtime.liveness_wall_s / 2:
                quiet_s, earliest_s = now_s, now_s - PATIENCE * runtime.liveness_wall_s
                if silent := {n for n in heard_s if heard_s[n] < earliest_s} - peers.unheard:
                    self._control.say_given_up(silent)
                peers.unheard |= silent | {n for n in heard_s if n in self._control.finished}
                self._repeat()
        peers.settle()
        return outcome

    def _advance(self, own: Notice, combine: Combine, finish: Finish) -> Notice | dict[int, Notice] | None:
        """Send what is due; return None while the reduction goes on."""
        peers, position, cut = self._peers, self.position, self._cut or 0
        notices = {n: one for n, one in self._waiting.items() if one.position == position} | self._answers
        for device, notice in notices.items():
            if notice.status is Status.WAITING:
                cut |= notice.cut
            elif notice.status is Status.RESULT and self._is_binding(device, notice):
                return self._conclude(notice, device)
            elif notice.status is not Status.PASSED or position.stage:
                cut |= self._bits[device]
        self._cut = cut = cut | sum(bit for device, bit in self._bits.items() if peers.is_gone(device))
        linked = [device for device, bit in self._bits.items() if not cut & bit]
        if cut != self._announced:
            self._announced, self._has_sent = cut, False
            self._send(linked, Status.WAITING)
        notices = {device: notices[device] for device in linked if device in notices}
        if any(notice.status is Status.PASSED for notice in notices.values()):
            # Whether a finished script stays must not depend on the order of the answers.
            return None if self.activity is Activity.FINISHED and len(notices) < len(linked) else notices
        place = self.place(peers.device, cut)
        if self._has_sent or not all(map(self._has_values_of, place.children)):
            return None
        joined = reduce(combine, (self._values[child] for child in place.children), own)
        result = Notice(position, Status.RESULT, cut=cut, values=joined.values, model=joined.model)
        if place.parent is None:
            return self._conclude(finish(result), None)
        self._has_sent = True
        peers.send_notice([place.parent], result._replace(status=Status.WAITING, activity=self.activity))
        return None

    def _has_values_of(self, child: int) -> bool:
        notice = self._values.get(child)
        return notice is not None and (notice.position, notice.cut) == (self.position, self._cut)

    def _is_binding(self, sender: int, result: Notice) -> bool:
        """Say whether to adopt a result: a device that was left out follows only the larger group."""
        members = self.place(sender, result.cut).members
        return self._peers.device in members or 2 * len(members) >= self._experiment.devices

    def _conclude(self, result: Notice, sender: int | None) -> Notice:
        self.source, links = sender, self.place(self._peers.device, result.cut).links
        self._followers.clear()
        self._driven.clear()
        self._peers.send_notice([device for device in links if device != sender], result)
        kept = list(self._results.values())[-MAX_RESULTS:]
        if _is_large(result):
            kept = [one for one in kept if not _is_large(one)]
        self._results = {one.position: one for one in (*kept, result)}
        return result

    def _repeat(self) -> None:
        """Send heartbeats, which also replace notices that a broken connection has lost."""
        place = self.place(self._peers.device, self._cut)
        for device in self._bits:
            lacks_values = device in place.children and not self._has_values_of(device)
            self._send([device], Status.WAITING, is_missing=lacks_values or device == place.parent)

    def _send(self, devices: Collection[int], status: Status, *, is_missing: bool = False) -> None:
        notice = Notice(self.position, status, self.activity, is_missing, self._cut or 0)
        told = [device for device in devices if self._is_restarted(device) and self._do_others_train(device)]
        if told:
            self._peers.send_notice(told, notice._replace(others_train=True))
        self._peers.send_notice([device for device in devices if device not in told], notice)

    def _receive(self, device: int, notice: Notice) -> None:
        if device not in self._bits:
            return
        if notice.position <= self.position:  # one that is ahead and does not answer cannot hear this device
            self._heard.add(device)
        if notice.others_train:
            self._driven.add(device)
        elif notice.status is Status.WAITING and not len(notice.values):
            self._driven.discard(device)
        if notice.status is not Status.WAITING:
            if notice.position == self.position and notice.status is not Status.COMING:
                self._answers.setdefault(device, notice)
        elif notice.position < self.position:
            self._answer(device, notice)
        else:
            is_repeated = device in self._waiting
            self._waiting[device] = notice._replace(values=NO_VALUES, model=None)
            if len(notice.values):
                self._values[device] = notice
            elif self._cut is None and is_repeated:
                self._peers.send_notice([device], Notice(notice.position, Status.COMING))
            elif notice.is_missing and device == self.place(self._peers.device, self._cut or 0).parent:
                self._has_sent = False

    def _answer(self, device: int, asked: Notice) -> None:
        round_ = asked.position.round
        if (answer := self._results.get(asked.position)) is None:
            status = Status.PASSED if self.joined_round < round_ < self.position.round else Status.ABSENT
            if status is Status.PASSED:
                self._followers.add(device)
            answer = Notice(
                asked.position, status, self.activity if round_ >= self.active_since else Activity.TRAINING
            )
        elif answer.cut == asked.cut and not asked.is_missing:  # the tree delivers it
            answer = Notice(asked.position, Status.COMING)
        self._peers.send_notice([device], answer)


def _is_large(notice: Notice) -> bool:
    num_bytes = len(notice.values) + (0 if notice.model is None else notice.model.nbytes)
    return notice.position.bucket > 0 or num_bytes > MAX_NOTICE_BYTES
