"""End times of aggregations: frames wait for their turn in the superframe, and for each other.

A frame starts in the first turn of its sender after everything it depends on. A retransmission follows one
superframe later; over parallel links, as soon as the previous attempt is acknowledged. Derived for this
project.

The first axis of every array counts draws, as in `frames.FrameTransmission`.
"""

from collections.abc import Callable, Sequence
from itertools import batched
from typing import NamedTuple, TypeAlias

import numpy as np

from coordinator.schedule.pricing.frames import FrameTransmission, Hops
from coordinator.schedule.pricing.grid import SlotGrid
from coordinator.schedule.routes.costs import Ends
from coordinator.schedule.routes.tree import Tree
from protocol.arrays import Floats, Ints
from protocol.link.access.medium_access import Access

AsyncTimes: TypeAlias = Callable[[Floats], tuple[Floats, Floats]]
"""Maps the times at which devices are ready to those at which each has sent, and has received, a round."""

_MAX_AWAITED = 2**15
"""Links of a tree whose delays are in memory at once, each for all draws and frames."""


class _Latest:
    """The latest of several times on each device."""

    def __init__(self, *devices: Ints) -> None:
        """Take the device of each time; with several arrays, time i concerns entry i of all of them."""
        whose = np.concatenate(devices)
        by_device = whose.argsort(kind="stable")
        self._order = by_device % len(devices[0])
        self._devices, self._firsts = np.unique(whose[by_device], return_index=True)

    def after(self, ready_s: Floats, moments_s: Floats) -> Floats:
        """Return for each device the latest of ready_s and all its times."""
        latest_s = np.array(np.broadcast_to(ready_s, (len(moments_s), ready_s.shape[1])))
        own_s = np.maximum.reduceat(moments_s[:, self._order], self._firsts, axis=1)
        latest_s[:, self._devices] = np.maximum(latest_s[:, self._devices], own_s)
        return latest_s


class _Clock:
    """Times of frames over hops: start, arrival and acknowledgement."""

    def __init__(
        self, access: Access, hops: Hops, on_air: FrameTransmission, *, turns: Ints, ack_turns: Ints
    ) -> None:
        """Assign the turns of a superframe: turns to the hops, ack_turns to the links' acknowledgements."""
        self._access, self._hops, links = access, hops, hops.of_links
        self._offsets_s = access.data_turn_s * turns.astype(np.float64)
        self._ack_offsets_s = access.data_s + access.ack_turn_s * ack_turns.astype(np.float64)
        self._at_both_ends = _Latest(hops.senders[links], hops.receivers)
        frame_s, most = on_air.frame_s[:, None], np.maximum.reduceat(on_air.attempts, hops.starts, axis=2)
        free_s, again_s = frame_s + access.ack_turn_s, on_air.retransmission_s[:, None] + access.ack_turn_s
        if access.num_slots:
            free_s = again_s = np.full_like(frame_s, access.rhythm.period_s)
        self._passes_s: Floats = frame_s[..., links] + (on_air.attempts - 1) * again_s[..., links]
        """Time from the start of a frame until a receiver has it, shape (num_draws, num_frames,
        num_links)."""
        self.occupies_s: Floats = free_s + (most - 1) * again_s
        """Time from the start of a frame to the earliest start of the next one, shape (num_draws, num_frames,
        num_hops)."""

    def starts_s(self, ready_s: Floats) -> Floats:
        """Return the first start of every hop at which its sender is ready."""
        return _start_s(self._access, ready_s[:, self._hops.senders], self._offsets_s)

    def delays_s(self, links: Ints, following: Ints) -> Floats:
        """Return the time from the start of a frame on each link to its start on the following hop.

        It is the same for every start, since turns recur in every superframe.
        """
        offsets_s = self._offsets_s[self._hops.of_links[links]]
        arrivals_s = offsets_s + self._passes_s[..., links]
        delays_s: Floats = _start_s(self._access, arrivals_s, self._offsets_s[following]) - offsets_s
        return delays_s

    def ends_s(self, ready_s: Floats, starts_s: Floats, frame: int = -1) -> Floats:
        """Return when each device has finished a frame; starts_s: start of the frame on every hop."""
        return self._at_both_ends.after(ready_s, self.acknowledged_s(self.arrivals_s(starts_s, frame)))

    def arrivals_s(self, starts_s: Floats, frame: int = -1) -> Floats:
        """Return when the receiver of each link has the last attempt of a frame."""
        return starts_s[:, self._hops.of_links] + self._passes_s[:, frame]

    def acknowledged_s(self, arrivals_s: Floats) -> Floats:
        """Return when the sender of each link has the last ACK, if there are any."""
        if not self._access.ack_turn_s:
            return arrivals_s
        return _start_s(self._access, arrivals_s, self._ack_offsets_s) + self._access.ack_turn_s


def _gossip_clock(grid: SlotGrid, access: Access, hops: Hops, on_air: FrameTransmission) -> _Clock:
    senders, receivers = hops.senders[hops.of_links], hops.receivers
    turns = grid.turns(hops.senders, receivers[hops.starts]) if access.data_turns > 1 else 0
    return _Clock(
        access,
        hops,
        on_air,
        turns=grid.colours[hops.senders] * access.data_turns + turns,
        ack_turns=grid.colours[receivers] * access.ack_turns + grid.turns(receivers, senders),
    )


def async_times_s(grid: SlotGrid, access: Access, hops: Hops, on_air: FrameTransmission) -> AsyncTimes:
    """Return the times of a round of asynchronous gossip; hops are sorted by sender."""
    clock, queued_s = _gossip_clock(grid, access, hops, on_air), np.zeros((1, len(hops.senders)))
    if access.num_slots and access.data_turns == 1:  # the frames of a sender follow each other
        before_s = np.cumsum(clock.occupies_s[:, 0], axis=1) - clock.occupies_s[:, 0]
        queued_s = before_s - before_s[:, np.searchsorted(hops.senders, hops.senders)]
    at_senders, at_receivers = _Latest(hops.senders[hops.of_links]), _Latest(hops.receivers)

    def times_s(ready_s: Floats) -> tuple[Floats, Floats]:
        arrivals_s = clock.arrivals_s(clock.starts_s(ready_s) + queued_s)
        sent_s = at_senders.after(ready_s, clock.acknowledged_s(arrivals_s))
        return sent_s, at_receivers.after(ready_s, arrivals_s)

    return times_s


def gossip_ends_s(grid: SlotGrid, access: Access, hops: Hops, on_air: FrameTransmission) -> Ends:
    """Return the end times of digital gossip; in each gossip step one frame is sent over every hop."""
    clock = _gossip_clock(grid, access, hops, on_air)

    def ends_s(ready_s: Floats) -> Floats:
        for gossip_step in range(clock.occupies_s.shape[1]):
            ready_s = clock.ends_s(ready_s, clock.starts_s(ready_s), gossip_step)
        return ready_s

    return ends_s


def contended_ends_s(hops: Hops, took_s: Sequence[Floats]) -> Ends:
    """Return the end times of gossip with random access; took_s: of each link, for each gossip step."""
    senders = hops.senders[hops.of_links]
    at_both_ends = _Latest(senders, hops.receivers)

    def ends_s(ready_s: Floats) -> Floats:
        for step_s in took_s:
            ready_s = at_both_ends.after(ready_s, ready_s[:, senders] + step_s)
        return ready_s

    return ends_s


def analog_ends_s(grid: SlotGrid, hops: Hops, gossip_steps: int) -> Ends:
    """Return the end times of analog gossip; each receiver has a slot to sum up its neighbours' signals."""
    access, senders, receivers = grid.of_gossip, hops.senders, hops.receivers
    at_once = access.data_turns == 1
    turns = grid.colours[receivers] * access.data_turns + (0 if at_once else grid.turns(receivers, senders))
    offsets_s = access.data_turn_s * turns.astype(np.float64)
    at_receivers, at_both_ends = _Latest(receivers), _Latest(senders, receivers)

    def ends_s(ready_s: Floats) -> Floats:
        for _ in range(gossip_steps):
            starts_s = _start_s(access, ready_s[:, senders], offsets_s)
            if at_once:  # as soon as the last sender is ready
                starts_s = at_receivers.after(np.zeros_like(ready_s), starts_s)[:, receivers]
            ready_s = at_both_ends.after(ready_s, starts_s + access.data_turn_s)
        return ready_s

    return ends_s


def refresh_ends_s(grid: SlotGrid, hops: Hops, gossip_s: Ends) -> Ends:
    """Return the end times of a refresh.

    After its gossip step every device informs its neighbours which packets it has replaced.
    """
    access, senders = grid.of_gossip, hops.senders[hops.of_links]
    offsets_s = access.data_s + access.ack_turn_s * access.ack_turns * grid.colours.astype(np.float64)
    at_receivers = _Latest(hops.receivers)

    def ends_s(ready_s: Floats) -> Floats:
        told_s = _start_s(access, gossip_s(ready_s), offsets_s) + access.ack_turn_s
        return at_receivers.after(told_s, told_s[:, senders])

    return ends_s


def ring_ends_s(grid: SlotGrid, access: Access, hops: Hops, on_air: FrameTransmission) -> Ends:
    """Return the end times of a ring all-reduce; in each step a device waits for the previous device.

    hops: in the order of the ring.
    """
    slots, before = grid.colours[hops.senders], np.arange(len(hops.senders)) - 1
    clock = _Clock(access, hops, on_air, turns=slots, ack_turns=grid.colours[hops.receivers])
    delays_s = clock.delays_s(before, before + 1)
    steps = list(zip(delays_s.swapaxes(0, 1), clock.occupies_s.swapaxes(0, 1), strict=True))[:-1]

    def ends_s(ready_s: Floats) -> Floats:
        starts_s = clock.starts_s(ready_s)
        for delay_s, occupies_s in steps:
            starts_s = np.maximum(starts_s + occupies_s, starts_s.take(before, axis=1) + delay_s)
        return clock.ends_s(ready_s, starts_s)

    return ends_s


def tree_ends_s(grid: SlotGrid, access: Access, tree: Tree, hops: Hops, on_air: FrameTransmission) -> Ends:
    """Return the end times of an all-reduce over a tree through which frames are pipelined.

    hops: those of `Tree.hops`.
    """
    links, num_up = hops.of_links, len(tree.leaves_first) - 1
    turns = np.zeros(len(hops.senders), dtype=np.intp)
    for hop in range(num_up, len(turns)):
        siblings = tree.children[hops.senders[hop]]
        turns[hop] = 1 + (siblings.index(hops.receivers[hops.starts[hop]]) if access.data_turns > 2 else 0)
    acks = zip(hops.receivers.tolist(), hops.senders[links].tolist(), strict=True)
    ack_turns = np.array([tree.links(here).index(there) for here, there in acks])
    clock = _Clock(
        access,
        hops,
        on_air,
        turns=grid.colours[hops.senders] * access.data_turns + turns,
        ack_turns=grid.colours[hops.receivers] * access.ack_turns + ack_turns,
    )
    levels = _levels(tree, hops)
    # Each unicast of a parent waits for all of its children, so a star has a delay for every pair of devices.
    fits = sum(len(level.awaited) for level in levels) <= _MAX_AWAITED
    kept_s = [clock.delays_s(level.awaited, level.awaiting) for level in levels] if fits else []
    before_s = np.cumsum(clock.occupies_s, axis=1) - clock.occupies_s

    def ends_s(ready_s: Floats) -> Floats:
        first_s = clock.starts_s(ready_s)[:, None]
        starts_s = np.empty(np.broadcast_shapes(first_s.shape, before_s.shape))
        for number, level in enumerate(levels):
            known_s, free_s = first_s[..., level.hops], before_s[..., level.hops]
            if len(over := links[level.awaited]):  # leaves wait for nothing
                delays_s = kept_s[number] if fits else clock.delays_s(level.awaited, level.awaiting)
                heard_s = np.maximum.reduceat(starts_s[..., over] + delays_s, level.starts, axis=2)
                known_s = np.maximum(known_s, heard_s)
            starts_s[..., level.hops] = free_s + np.maximum.accumulate(known_s - free_s, axis=1)
        return clock.ends_s(ready_s, starts_s[:, -1])

    return ends_s


class _Level(NamedTuple):
    """Hops of a tree that do not wait for each other."""

    hops: Ints
    awaited: Ints
    """Links that these hops wait for: those of the first hop, then of the second one, and so on."""
    starts: Ints
    """Index of each hop's first awaited link."""
    awaiting: Ints
    """For each awaited link, the hop that waits for it."""


def _levels(tree: Tree, hops: Hops) -> list[_Level]:
    """Sort the hops of a tree into levels, up and down again; a level waits only for earlier ones.

    A level with more than _MAX_AWAITED links to wait for is split.
    """
    num_up = len(tree.leaves_first) - 1
    awaits: dict[int, list[int]] = {device: [] for device in tree.leaves_first}
    level_of_hop, levels = list[int](), list[list[tuple[int, list[int]]]]()
    over, ends = hops.of_links.tolist(), [*hops.starts[1:].tolist(), len(hops.receivers)]
    for hop, (sender, first, end) in enumerate(
        zip(hops.senders.tolist(), hops.starts.tolist(), ends, strict=True)
    ):
        awaited = awaits[sender]
        level = 1 + max((level_of_hop[over[link]] for link in awaited), default=-1)
        level_of_hop.append(level)
        if level == len(levels):
            levels.append([])
        levels[level].append((hop, awaited))
        for link in range(first, end):  # a parent waits for all its children, a child for its parent
            receiver = int(hops.receivers[link])
            awaits[receiver] = [*awaits[receiver], link] if hop < num_up else [link]
    sizes = [max(1, _MAX_AWAITED // max(1, *(len(awaited) for _, awaited in level))) for level in levels]
    parts = [
        part for level, size in zip(levels, sizes, strict=True) for part in batched(level, size, strict=False)
    ]
    return [
        _Level(
            np.array([hop for hop, _ in level]),
            np.array([link for _, awaited in level for link in awaited], dtype=np.intp),
            np.cumsum([0, *(len(awaited) for _, awaited in level[:-1])]),
            np.array([hop for hop, awaited in level for _ in awaited], dtype=np.intp),
        )
        for level in parts
    ]


def _start_s(access: Access, ready_s: Floats, offsets_s: Floats) -> Floats:
    """Return the first start of turns, at offsets within a superframe, that is not before ready_s."""
    return access.rhythm.each_next_s(ready_s, offsets_s) if access.num_slots else ready_s
