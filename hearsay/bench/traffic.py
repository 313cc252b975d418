"""The bytes that a round has exchanged on this host, and the time that they would need on a link."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from math import ceil, inf
from statistics import fmean

import networkx as nx

from coordinator.results.history.history import History
from coordinator.results.log.events import Scheduled
from hearsay.bench.cases import WARMUP_ROUNDS
from hearsay.bench.link import Link
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER
from protocol.link.buckets import MAX_BUCKETS_IN_FLIGHT, allreduce_streams, is_one_chunk, is_small
from protocol.link.channel import frame_layout, tree_chunks
from protocol.wire.messages.from_device import Report


@dataclass(frozen=True)
class RoundTraffic:
    """What the devices have sent in one round."""

    sent_bytes: Mapping[int, float]
    received_bytes: Mapping[int, float]
    """Estimated from the packets of each link."""
    attempts: int
    """The most transmissions on one link."""
    schedule: Scheduled | None = None
    """Of a tree or a ring."""
    work_wall_s: float = 0.0
    """The longest time that a device has spent on anything but waiting."""
    step_wall_s: float = 0.0
    """The longest time per local step of a device."""

    def scaled(self, factor: float) -> "RoundTraffic":
        """Return the same round with frames of another size."""
        return replace(
            self,
            sent_bytes={device: factor * one for device, one in self.sent_bytes.items()},
            received_bytes={device: factor * one for device, one in self.received_bytes.items()},
        )


@dataclass(frozen=True)
class Traffic:
    """The measured rounds of a run, and the size of its model."""

    rounds: Sequence[RoundTraffic]
    num_values: int
    num_statistics: int = 0
    num_hops: int = 0
    """From device 0 to the farthest one; the tree of a collective call is at least so deep."""
    checkpoint_bytes: int = 0
    """The mean size of a device's checkpoint; 0 if the run has written none."""

    def recoded(self, old: Experiment, new: Experiment) -> "Traffic":
        """Return the traffic with the codec of another experiment."""
        factor = self.frame_bytes(new) / self.frame_bytes(old)
        return replace(self, rounds=[one.scaled(factor) for one in self.rounds])

    def frame_bytes(self, experiment: Experiment) -> int:
        """Return the size of the model in the codec of an experiment."""
        layout = frame_layout(experiment, self.num_values, self.num_statistics)
        if experiment.aggregation.kind == "tree":  # its frame may be that of the gossip that replaces it
            return sum(chunk.layout.payload_bytes for chunk in tree_chunks(experiment, layout))
        return layout.payload_bytes

    def wall_s(self, experiment: Experiment, link: Link) -> float:
        """Return the mean time that a link adds to an exchange."""
        return fmean(self._round_wall_s(one, experiment, link) for one in self.rounds)

    def validation_wall_s(self, experiment: Experiment, link: Link) -> float:
        """Return the mean time in a round for which devices wait for their pooled validation loss."""
        if not experiment.validation.is_on or experiment.aggregation.kind == "none":
            return 0.0
        return 2 * self.num_hops * link.delay_wall_s / experiment.validation.every_rounds

    def _round_wall_s(self, traffic: RoundTraffic, experiment: Experiment, link: Link) -> float:
        sent = traffic.sent_bytes
        if not (traffic.attempts and any(sent.values())):
            return 0.0
        radio = experiment.radio
        schedule = traffic.schedule
        # A receiver answers each transmission, unless nothing can be lost or repeated.
        num_legs = 2 if radio.attempts > 1 and radio.kind == "digital" else 1
        if experiment.aggregation.kind == "server":
            # The server's link carries all updates, and then all models.
            num_delays = 2 * (num_legs * traffic.attempts if num_legs > 1 else 1)
            num_bytes = sent[SERVER] + sum(one for device, one in sent.items() if device != SERVER)
            return num_delays * link.delay_wall_s + link.transfer_wall_s(num_bytes)
        if schedule and schedule.aggregation == "tree":
            return self._tree_wall_s(traffic, schedule.parents, experiment, link, num_legs)
        if schedule and schedule.aggregation == "ring":
            num_delays = num_legs * 2 * (len(schedule.order) - 1)
        else:
            num_delays = traffic.attempts * (2 if radio.acknowledged else 1)
        busiest_bytes = max(*sent.values(), *traffic.received_bytes.values())
        return num_delays * link.delay_wall_s + link.transfer_wall_s(busiest_bytes)

    def _tree_wall_s(
        self, traffic: RoundTraffic, parents: Sequence[int], experiment: Experiment, link: Link, num_legs: int
    ) -> float:
        """Return the time of the first chunk to the root and back, plus that of the others behind it."""
        children = defaultdict[int, list[int]](list)
        for device, parent in enumerate(parents):
            children[parent].append(device)
        members = [device for device, parent in enumerate(parents) if parent >= -1]
        layout = frame_layout(experiment, self.num_values, self.num_statistics)
        streams = allreduce_streams(experiment, layout, is_tree=True)
        is_whole = streams and is_one_chunk(experiment, layout, spans_hosts=True)
        num_chunks = 1 if is_whole else len(tree_chunks(experiment, layout))
        model_bytes = sum(traffic.sent_bytes.values()) / max(2 * (len(members) - 1), 1)
        chunk_s = link.transfer_wall_s(model_bytes / num_chunks)

        level = children[-1]
        lap_s = 0.0
        while below := [child for device in level for child in children[device]]:
            most_children = max(len(children[device]) for device in level)
            lap_s += 2 * (num_legs * link.delay_wall_s + most_children * chunk_s)
            level = below
        most_links = max(len(children[device]) + (parents[device] >= 0) for device in members)
        wall_s = lap_s + (num_chunks - 1) * most_links * chunk_s
        if streams and not is_small(experiment, layout):  # a chunk then waits until an earlier one is back
            wall_s = max(wall_s, ceil(num_chunks / MAX_BUCKETS_IN_FLIGHT) * lap_s)
        return wall_s


def traffic_of(run: History, rounds: int, checkpoint_bytes: int = 0) -> Traffic:
    """Return the traffic of so many rounds after the warm-up, except the last, which may average exactly."""
    by_round = defaultdict[int, list[Report]](list)
    for report in run.reports:
        if WARMUP_ROUNDS <= report.round < WARMUP_ROUNDS + rounds - 1:
            by_round[report.round].append(report)
    schedules = run.scheduled
    found = [
        _round_traffic(reports, next((one for one in reversed(schedules) if one.round <= round_), None))
        for round_, reports in by_round.items()
    ]
    graph = nx.Graph(edge.devices for edge in run.started.edges)
    graph.add_node(0)
    num_hops = max(nx.single_source_shortest_path_length(graph, 0).values())
    return Traffic(found, run.started.num_parameters, run.started.num_statistics, num_hops, checkpoint_bytes)


def _round_traffic(reports: Sequence[Report], schedule: Scheduled | None) -> RoundTraffic:
    received = defaultdict[int, float](float)
    for report in reports:
        packets = Counter({n: one.packets_sent + one.packets_resent for n, one in report.links.items()})
        for neighbour, count in (+packets).items():
            received[neighbour] += report.bytes_sent * count / packets.total()
    return RoundTraffic(
        sent_bytes={report.device: report.bytes_sent for report in reports},
        received_bytes={report.device: received[report.device] for report in reports},
        attempts=max((link.attempts for report in reports for link in report.links.values()), default=0),
        schedule=schedule,
        work_wall_s=max(one.wall_s - one.stages_wall_s.wait - one.stages_wall_s.pace for one in reports),
        step_wall_s=max(one.stages_wall_s.train / (one.local_steps or inf) for one in reports),
    )
