"""Finds the groups into which the devices of a run have fallen, from the links over which they mixed.

Groups are the strongly connected components of the links that work, so mere distance separates no devices.
A link that chance has left unused counts as working.
"""
# See docs/decisions/results.md#reach

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from functools import cached_property
from math import ceil, isfinite
from typing import Literal, TypeAlias

import numpy as np
import scipy  # it loads its modules on first use

from coordinator.results.history.history import History
from coordinator.results.log.totals import LinkTotals
from coordinator.results.summary.outages import is_down
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment
from protocol.experiment.outages import is_planned, long_outage_rounds

Link: TypeAlias = tuple[int, int]
"""A receiver and a sender."""
Cause: TypeAlias = Literal[
    "network",
    "host",
    "wall_deadline",
    "outage",
    "fault",
    "lost",
    "budget",
    "ended",
    "radio",
    "not_finite",
    "late",
    "unused",
]

MIN_FAILURES = 3
"""Failed frames at the border of a group that are no longer taken for bad luck, unless the run is shorter."""
MEETINGS = ("in_range", "contacts")
"""Graphs whose links follow from where the devices are."""
SIGNIFICANCE = 0.02
"""Probability below which an outcome is not attributed to chance."""


class Separation:
    """The links of a run that do not work, and the groups that remain without them."""

    def __init__(self, run: History, experiment: Experiment) -> None:
        self._run, self._experiment, self.links = run, experiment, run.links
        self._long_rounds, self._num_rounds = long_outage_rounds(run.num_rounds), run.num_rounds
        self._left, early = {event.device for event in run.left}, max(self._num_rounds - self._long_rounds, 0)
        self._ended = {device for device, rounds in run.finished.items() if rounds <= early}
        self._stayed = set(run.stayed) - self._ended
        # A server's model keeps what a client contributed, whereas a device left out of gossip drifts away.
        tenths = 1 if experiment.aggregation.num_servers else 5
        self._first_rounds = self._num_rounds // 10 * tenths * self._policy_selects
        """A link that a policy has used only in these rounds counts as unused."""
        self.lost = run.missing
        self.exempt = run.started.attackers.keys() | run.diverged.keys()
        """Devices whose values are rightly rejected."""
        self._working = {ends for ends, link in self.links.items() if self._works(ends, link)}

    @cached_property
    def cuts(self) -> dict[Link, Cause]:
        """The links that should have joined two groups, and why they did not."""
        labels = self._labels(self._working)
        if not any(labels):
            return {}
        others = [(a, b) for a, b in self._expected if labels[a] != labels[b] and (a, b) not in self._working]
        sizes, failures = Counter(labels), Counter[tuple[int, bool]]()

        def border(a: int, b: int) -> tuple[int, bool]:
            """Return the smaller group at a link, and whether it receives."""
            end = min(max(a, b), min(a, b), key=lambda one: sizes[labels[one]])  # at a tie not the server
            return labels[end], end == a

        for ends in others:
            if link := self.links.get(ends):
                missing = link.missing_since_mixed if self._is_recovering(link) else link.missing_streak
                failures[border(*ends)] += link.failed_streak + missing
        is_by_chance = bool(self._working or failures.total()) and not (
            self.policy_skips_devices or self._skips_links()
        )
        needed = self._needed_failures() * is_by_chance
        down = {(a, b) for a, b in others if failures[border(a, b)] >= needed or self.lost & {a, b}}
        down.update(filter(self._is_left_out, others), filter(self._has_never_met, others))
        labels = self._labels(self._expected - down)
        return {(a, b): self._cause(a, b) for a, b in sorted(down) if labels[a] != labels[b]}

    def groups(
        self, cuts: Collection[Link], without: Collection[int] = (), *, among_living: bool = False
    ) -> list[list[int]]:
        """Return the groups into which some cuts divide the devices that stayed, largest first; or none.

        among_living: whether to leave out the links of devices that are gone, both with and without the cuts.
        """
        if not cuts:
            return []
        gone = (self.lost | self._left | self._ended) - self._stayed if among_living else set()
        links = {ends for ends in self._expected if gone.isdisjoint(ends)}
        labels, intended = self._labels(links.difference(cuts)), self._labels(links)
        devices, groups = sorted(self._stayed.difference(without, self.exempt)), defaultdict(list)
        for device in devices:
            groups[labels[device]].append(device)
        is_split = len(groups) > len({intended[device] for device in devices})
        return sorted(groups.values(), key=len, reverse=True) if is_split else []

    @cached_property
    def policy_skips_devices(self) -> bool:
        """Whether a policy has left out more devices throughout than random sampling would."""
        first = self._experiment.aggregation.num_base_stations
        choices = [one.choices for one in self._run.devices[first:] if one.choices]
        counts = [min(one.trains, one.sends, one.local_steps) for one in choices]
        return self._policy_selects and self._too_many_unused(counts)

    @property
    def _policy_selects(self) -> bool:
        kind = self._experiment.policy.kind
        return kind == "best_channel" or is_custom(kind)

    @cached_property
    def _expected(self) -> set[Link]:
        """The links that the run has tried, or could have; trees, rings and directed graphs use only some."""
        experiment, pairs = self._experiment, [edge.devices for edge in self._run.started.edges]
        tried = {ends for ends, link in self.links.items() if link.failed_streak or link.missing_streak}
        if experiment.aggregation.is_scheduled or (
            experiment.graph.is_directed and experiment.graph.is_custom
        ):
            pairs = [pair for pair in pairs if self.lost.intersection(pair)]
        elif experiment.graph.is_custom and experiment.graph.changes and not self._policy_selects:
            pairs = []  # it may isolate devices on purpose
        elif experiment.graph.kind in (*MEETINGS, "random_pairs", "random_neighbours"):  # may be unconnected
            pairs += [(0, device) for device in range(1, self._run.num_devices)]
        return self._working | tried | {*pairs} | {(b, a) for a, b in pairs}

    def _needed_failures(self) -> int:
        """Return how many frames must fail at a border before that is more than bad luck."""
        aggregation = self._experiment.aggregation
        num_mute = sum(link.failed_streak > 0 and not link.rounds_mixed for link in self.links.values())
        is_widespread = not self._working or num_mute >= max(MIN_FAILURES, len(self._working) / 3)
        # A client whose first update stays in a server's queue sends no second one.
        num_turns = self._num_rounds * aggregation.participation
        is_overdue = aggregation.has_buffer and num_turns >= MIN_FAILURES
        return 1 if is_widespread or is_overdue else min(MIN_FAILURES, self._num_rounds)

    def _works(self, ends: Link, link: LinkTotals) -> bool:
        """Say whether values were mixed over a link, and it has not failed for long at the end."""
        if not self.exempt.isdisjoint(ends) and link.packets_not_finite:
            return True
        if link.last_mixed_round < self._first_rounds:
            return False
        if not (link.failed_streak or link.missing_streak):
            return True
        # Scripts and stopped devices end in different rounds, which cuts no link.
        last_rounds = [self._run.devices[end].last_round for end in ends if end in self._stayed]
        if min(last_rounds, default=0) - link.last_mixed_round < self._long_rounds:
            return True
        if self._is_missing(link) or self._is_recovering(link):
            return False
        # A receiver that is lost, or was for some of these rounds, has counted too few missing frames.
        was_away = ends[0] in self.lost or self._run.arrivals.get(ends[0], -1) > link.last_mixed_round
        if self._is_left_out(ends) or (link.missing_streak and was_away):
            return False
        num_before = link.rounds_mixed + link.rounds_failed - link.failed_streak
        failure_rate = 1 - (link.rounds_mixed + 1) / (num_before + 2)
        # Among many devices, some have a run of bad luck.
        is_unlikely = failure_rate**link.failed_streak < SIGNIFICANCE / self._run.num_devices
        return link.failed_streak < self._long_rounds or not (is_unlikely or link.failed_streak > num_before)

    def _is_left_out(self, ends: Link) -> bool:
        """Say whether no tree or ring has used a link since its sender returned, so few frames failed."""
        link = self.links.get(ends)
        if not (self._experiment.aggregation.is_scheduled and link and link.missing_streak):
            return False
        return self._run.arrivals.get(ends[1], -1) > link.last_mixed_round

    def _has_never_met(self, ends: Link) -> bool:
        """Say whether a sender took part for long, but was absent in all rounds of its receiver.

        Sites without a coordinator may repeat their rounds after a late one has finished.
        """
        run, sender = self._run, ends[1]
        is_fixed = self._experiment.aggregation.kind == "gossip" and not run.started.links_change
        took_part = sender in run.arrivals and run.devices[sender].num_rounds >= self._long_rounds
        return is_fixed and took_part and ends not in self.links and not self._experiment.has_decisions

    def _is_missing(self, link: LinkTotals) -> bool:
        return link.missing_streak >= (1 if self._run.started.links_change else self._long_rounds)

    def _is_recovering(self, link: LinkTotals) -> bool:
        """Say whether missing frames and unusable ones together make a long outage.

        After a fault, frames arrive but are discarded until both ends have reset their corrections.
        """
        if not (link.missing_since_mixed and link.failed_streak) or self._is_missing(link):
            return False
        if link.failed_streak >= self._long_rounds:  # the radio alone may explain these
            return self._experiment.radio.kind == "ideal" and not (
                link.missing["air"] or link.packets_not_finite
            )
        return link.missing_since_mixed + link.failed_streak >= self._long_rounds

    def _skips_links(self) -> bool:
        """Say whether decisions, a custom method or movement have left more links unused than chance."""
        experiment = self._experiment
        if experiment.graph.kind in MEETINGS and not (
            experiment.graph.sleep_share or experiment.has_decisions
        ):
            return True
        may_skip = self._policy_selects or is_custom(experiment.aggregation.method)
        if not (may_skip or experiment.budget.recharges):
            return False
        unused = LinkTotals()
        links = [self.links.get(ends, unused) for ends in self._expected if self.lost.isdisjoint(ends)]
        return any(
            self._too_many_unused(
                [one.rounds_mixed * (one.last_mixed_round >= since) + one.rounds_failed for one in links],
                since,
            )
            for since in {0, self._first_rounds}
        )

    def _too_many_unused(self, counts: Sequence[int], first_round: int = 0) -> bool:
        """Say whether uniform sampling at the same rate would seldom leave so many counts of rounds at 0.

        Markov's inequality bounds that probability, however the choices within a round depend on each other.
        """
        if not any(counts) or all(counts):
            return not all(counts)
        rate = sum(counts) / (len(counts) * self._num_rounds)
        num_draws = ceil((self._num_rounds - first_round) / self._experiment.graph.sleep_rounds)
        is_fixed = num_draws >= MIN_FAILURES and set(counts) == {0, self._num_rounds}
        return is_fixed or len(counts) * (1 - rate) ** num_draws < SIGNIFICANCE * counts.count(0)

    def _cause(self, receiver: int, sender: int) -> Cause:
        link, ends = self.links.get((receiver, sender), LinkTotals()), {receiver, sender}
        if ends & self.lost:
            return "lost"
        has_ended = not (ends.isdisjoint(self._left) and ends.isdisjoint(self._ended))
        if has_ended and not link.failed_streak:
            return "budget" if ends & self._left else "ended"
        if self._has_never_met((receiver, sender)):
            return "lost"
        if self._is_recovering(link) and not has_ended:
            return "outage"
        devices = self._run.devices
        num_after_end = max(devices[receiver].last_round - devices[sender].last_round, 0)
        if link.missing_streak - num_after_end > link.failed_streak and not has_ended:
            return self._why_missing(receiver, sender, link)
        return (
            self._why_failed(link, self.links.get((sender, receiver), link))
            if link.failed_streak
            else "unused"
        )

    def _why_failed(self, link: LinkTotals, back: LinkTotals) -> Cause:
        if 2 * link.missing["air"] >= link.failed_streak:
            return "late"
        if link.packets_not_finite > link.packets_lost:
            return "not_finite"
        is_settling = self._experiment.codec.has_memory and not (
            link.packets_corrupted or back.packets_corrupted
        )
        # Frames may also be empty, as behind another cut of a tree, or still wait at a server.
        return "radio" if link.packets_lost and not is_settling else "unused"

    def _why_missing(self, receiver: int, sender: int, link: LinkTotals) -> Cause:
        run, experiment = self._run, self._experiment
        starts = (link.last_mixed_round + 1, run.devices[receiver].last_round + 1 - link.missing_streak)
        if any(is_planned(experiment, receiver, sender, round_) for round_ in starts):
            return "fault"
        if any(run.arrivals.get(end, -1) > link.last_mixed_round for end in (receiver, sender)):
            return "lost"
        if is_down(run, experiment, receiver, sender):
            return "network"
        return "wall_deadline" if isfinite(experiment.runtime.round_deadline_wall_s) else "host"

    def _labels(self, links: Iterable[Link]) -> list[int]:
        """Return the number of each device's strongly connected component."""
        a, b = np.array(list(links), dtype=np.int32).reshape(-1, 2).T
        graph = scipy.sparse.coo_array((np.ones(len(a)), (a, b)), shape=(self._run.num_devices,) * 2)
        return [*scipy.sparse.csgraph.connected_components(graph, connection="strong")[1].tolist()]
