"""Medium access: when each device may send.

With `tdma` simulated time is divided into superframes of equal length, the same for all devices. A superframe
has one data slot per colour of the graph, then one acknowledgement slot per colour. Devices of one colour are
at least three hops apart, so a device never receives from two neighbours at once, and never sends while a
neighbour sends. A slot has one or more turns of one transmission each, as many as any device may need. A turn
is long enough for the slowest rate that the links may choose. Each further attempt of a packet is sent one
superframe later. protocol/link/access/rhythm.py says when superframes begin.

A server with an analog radio has its uplink at the start of each superframe, and then one digital downlink.

With `parallel` every link has its own band, and a device sends as soon as it is ready. With `aloha` and
`csma` it then begins to contend (protocol/link/access/contention.py).
"""
# See docs/decisions/radio.md#slots

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from math import floor, inf

from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import Modulation, Radio
from protocol.link.access.rhythm import (
    Computing,
    Rhythm,
    awaited_training_s,
    fitted,
    fitted_to_any,
    has_room,
    training_s,
)
from protocol.link.access.server_turns import ServerTurns, uplink_layout
from protocol.link.airtime import Airtime
from protocol.radio.hardware import Hardware
from protocol.radio.modulation import BITS_PER_SYMBOL, ROBUST, permitted
from protocol.wire.codecs.codec import Layout
from protocol.wire.device_stats import STATS_BITS

NORM_BITS = 32
"""Side information of analog frames: the energy of each fading block, as float32."""
STATISTIC_BITS = 32
"""Size of a running statistic beside an analog frame: a float32."""
COUNT_BITS = 16
"""Side information of partial means: number of devices in the mean of each packet."""
HELD_BITS = 32
"""Side information of compressed partial means: the stamps that their devices hold of each packet."""


def partial_mean_bits(*, has_stamps: bool) -> int:
    """Return the side information of a partial mean for each packet [bits]."""
    return COUNT_BITS + HELD_BITS * has_stamps


@dataclass(frozen=True)
class Access(Airtime):
    """Slot timing of one run; each device derives it from the experiment, colours and largest degree."""

    radio: Radio
    num_slots: int
    """Number of colours of the graph; 0 without slots."""
    bandwidth_hz: float
    """Bandwidth of a link; infinite if the channel is ideal and takes no time."""
    data_turns: int
    data_turn_s: float
    ack_turns: int
    ack_turn_s: float
    packet_s: float
    """Airtime of a full packet at the slowest rate."""
    slowest: Modulation = ROBUST
    """With adaptive rates: slowest modulation that a frame may use; turns are long enough for it."""
    parallel_acks: int = 1
    """Number of ACKs of one transmission that share its band."""
    pauses: Rhythm | None = None
    """When superframes begin, if not back to back from second 0 on."""
    uplink: "Access | None" = None
    """The analog turns of a server's clients, which precede the data slots."""
    has_ideal_downlink: bool = False

    @cached_property
    def downlink(self) -> "Access":
        """The timing of a server's frames, and of the ACKs for them."""
        return Access(self.radio, 0, inf, 1, 0.0, 0, 0.0, 0.0) if self.has_ideal_downlink else self

    @cached_property
    def uplink_s(self) -> float:
        """Duration of the analog uplink; 0 without one."""
        return self.uplink.superframe_s or self.uplink.data_turn_s if self.uplink else 0.0

    @cached_property
    def timed_uplink(self) -> "Access":
        """The analog uplink within the superframes of the run."""
        assert self.uplink is not None
        return replace(self.uplink, pauses=self.rhythm) if self.num_slots else self.uplink

    @cached_property
    def rhythm(self) -> Rhythm:
        """When superframes begin; only with slots."""
        return self.pauses or Rhythm(self.superframe_s)

    @cached_property
    def modulations(self) -> tuple[Modulation, ...]:
        """Modulations that frames may use, slowest first."""
        return permitted(self.radio, self.slowest)

    @cached_property
    def data_s(self) -> float:
        """Duration of all data slots of a superframe."""
        return self.uplink_s + self.num_slots * self.data_turns * self.data_turn_s if self.num_slots else 0.0

    @cached_property
    def superframe_s(self) -> float:
        """Duration of a superframe; 0 without slots."""
        return self.data_s + self.num_slots * self.ack_turns * self.ack_turn_s

    @cached_property
    def attempt_s(self) -> float:
        """Time from one attempt to the next, without pauses; fades follow this planned time."""
        if self.num_slots:
            return self.superframe_s
        data_s = self.data_turn_s
        if self.uplink and self.radio.has_capacity_rate:
            # The fades of the analog uplink need a typical round, which the lowest rate does not give.
            data_s *= self.radio.spectral_efficiency / BITS_PER_SYMBOL["qpsk"]
        return self.uplink_s + data_s + self.ack_turn_s

    def data_offset_s(self, slot: int, turn: int) -> float:
        """Return the start of a turn of a data slot, from the start of the superframe."""
        return self.uplink_s + (slot * self.data_turns + turn) * self.data_turn_s if self.num_slots else 0.0

    def offset_s(self, slot: int, turn: int, *, attempt: int = 0, part: int = 0) -> float:
        """Return the start of an attempt, from the round's first superframe, if no transmission is delayed.

        part: number of the frame within the round.
        """
        superframe = part * self.radio.attempts + attempt
        return superframe * self.attempt_s + self.data_offset_s(slot, turn)

    def data_start_s(self, ready_air_s: float, slot: int, turn: int) -> float:
        """Return the first start of a turn of a data slot at or after ready_air_s."""
        return self._next(ready_air_s, self.data_offset_s(slot, turn))

    def last_data_start_s(self, at_most_air_s: float, slot: int, turn: int) -> float:
        """Return the last start of a turn of a data slot at or before at_most_air_s."""
        if not self.num_slots:
            return at_most_air_s
        return self.rhythm.last_s(at_most_air_s, self.data_offset_s(slot, turn))

    def ack_start_s(self, ready_air_s: float, slot: int, turn: int) -> float:
        """Return the first start of a turn of an acknowledgement slot at or after ready_air_s."""
        if self.radio.has_free_side_information:
            return ready_air_s
        return self._next(ready_air_s, self.data_s + (slot * self.ack_turns + turn) * self.ack_turn_s)

    def acknowledged_s(self, end_air_s: float) -> float:
        """Return the time by which all ACKs of a transmission that ends at end_air_s have arrived."""
        if not self.ack_turns or self.radio.has_free_side_information:
            return end_air_s
        if not self.num_slots:
            return end_air_s + self.ack_turn_s
        if self.pauses is None:
            return (floor(end_air_s / self.superframe_s) + 1) * self.superframe_s
        return self.pauses.next_s(end_air_s, self.superframe_s)

    def ack_airtime_s(self, bits: int) -> float:
        """Return the airtime of an ACK with this number of bits."""
        return self.parallel_acks * self.side_airtime_s(bits)

    def max_energy_j(self, hardware: Hardware, *, sends: int, to: int, receives: int) -> float:
        """Return the largest energy of an exchange [J], without idling and listening.

        sends: frames that the device sends; to: their receivers in total; receives: frames that it receives.
        Every frame has the slowest rate and all attempts, with all ACKs.
        """
        data_s = self.radio.attempts * self.data_turn_s
        ack_s = self.radio.attempts * self.ack_turn_s
        sending_s, receiving_s = sends * data_s + receives * ack_s, receives * data_s + to * ack_s
        if self.radio.contends and self.radio.cast == "unicast":
            keys, packets = self.radio.contention, data_s / self.packet_s + self.radio.attempts
            acks = receives * (1 + keys.max_repeats * self.radio.senses_power)  # then ACKs can be lost
            sending_s += packets * (sends * keys.max_repeats * self.packet_s + acks * keys.ack_s)
        return hardware.tx_power_w * sending_s + hardware.rx_power_w * receiving_s

    def _next(self, ready_air_s: float, offset_s: float) -> float:
        return self.rhythm.next_s(ready_air_s, offset_s) if self.num_slots else ready_air_s


@dataclass(frozen=True)
class Turns:
    """Turns per slot: the largest number of frames, and of ACKs, that a device of a schedule sends."""

    data: int
    ack: int


def plan_access(
    experiment: Experiment,
    layout: Layout,
    *,
    num_colours: int,
    max_degree: int,
    slowest: Modulation = ROBUST,
    slots: Sequence[int] = (),
) -> Access:
    """Plan the slot timing of gossip, or of a server, for frames of a layout.

    num_colours, max_degree: those of the graph.
    slowest: with adaptive rates, the slowest modulation that its links may choose.
    slots: that of each device, where `needs_all_slots` says so.
    """
    access = plan_turns(experiment, layout, num_colours=num_colours, max_degree=max_degree, slowest=slowest)
    if not (access.num_slots and has_room(experiment)):
        return _within_duty_cycle(access, least_period_s(experiment, access, max_degree))
    aggregation, attempts = experiment.aggregation, experiment.radio.attempts
    num_frames, most_attempts = aggregation.gossip_steps, attempts
    if aggregation.kind == "server":  # the downlink follows the last attempt of an uplink at once
        num_frames, most_attempts = experiment.correction_spec.num_vectors, 2 * attempts - 1
    if aggregation.has_ideal_downlink:
        most_attempts = attempts
    lengths_s = access.superframe_s, least_period_s(experiment, access, max_degree)
    work = Computing.of(experiment, layout, max_degree)
    if slots and experiment.radio.kind == "digital":  # a device may compute during the slots before its own
        each = zip(training_s(experiment), slots, strict=True)
        work = work._replace(training_s=max(own_s - access.data_offset_s(slot, 0) for own_s, slot in each))
    if aggregation.server_skips_stragglers:  # a pause for a straggler would make all clients late
        uplinks_s = access.data_offset_s(0, ServerTurns.of(experiment).num_clients)
        work = work._replace(training_s=awaited_training_s(experiment, uplinks_s))
    if attempts > 1:
        pauses = fitted_to_any(*lengths_s, work, most_superframes=num_frames * most_attempts)
    else:
        pauses = fitted(*lengths_s, work, num_superframes=num_frames)
    return replace(access, pauses=pauses)


def least_period_s(experiment: Experiment, access: Access, max_degree: int) -> float:
    """Return the shortest time between superframes in which the busiest device keeps the duty cycle."""
    if experiment.radio.duty_cycle == 1:
        return 0.0
    sent = Turns(access.data_turns, access.ack_turns)
    if access.uplink:  # the server's answers to the norms take less than the uplink
        return (access.uplink_s + access.data_turn_s) / experiment.radio.duty_cycle
    if experiment.aggregation.kind == "server":
        server = ServerTurns.of(experiment)
        sent = Turns(
            server.num_data - server.num_clients,
            min(server.num_clients + server.num_backhaul, access.ack_turns),
        )
        sent = max(sent, Turns(1, 0), key=lambda turns: _on_air_s(access, turns))  # or a client
    elif experiment.radio.kind == "analog":  # it sends in the slot of each neighbour
        sent = Turns(max_degree, 0)
    return _on_air_s(access, sent) / experiment.radio.duty_cycle


def duty_wait_s(experiment: Experiment, access: Access, max_degree: int) -> float:
    """Return the silence that the duty cycle forces after each superframe."""
    if not access.num_slots:
        return 0.0
    return max(least_period_s(experiment, access, max_degree) - access.superframe_s, 0.0)


def _on_air_s(access: Access, sent: Turns) -> float:
    return sent.data * access.data_turn_s + sent.ack * access.ack_turn_s


def _within_duty_cycle(access: Access, least_s: float) -> Access:
    waits = access.num_slots and least_s > access.superframe_s
    return replace(access, pauses=Rhythm(least_s)) if waits else access


def plan_turns(
    experiment: Experiment, layout: Layout, *, num_colours: int, max_degree: int, slowest: Modulation
) -> Access:
    """Plan a superframe as `plan_access` does, but no pauses."""
    radio = experiment.radio
    if radio.kind == "ideal":
        return Access(radio, 0, inf, 1, 0.0, 0, 0.0, 0.0)
    server = ServerTurns.of(experiment) if experiment.aggregation.kind == "server" else None
    max_degree = max(server.num_clients, server.num_backhaul) if server else max(max_degree, 1)
    bandwidth_hz = link_bandwidth_hz(experiment, num_colours, max_degree)
    parallel_acks = max_degree if shares_band(radio) and radio.cast == "broadcast" else 1
    bare = Access(radio, 0, bandwidth_hz, 1, 0.0, 0, 0.0, 0.0, parallel_acks=parallel_acks)
    num_slots = num_colours if radio.access == "tdma" else 0
    model, is_free = layout, experiment.aggregation.has_ideal_downlink
    if server:  # digital turns are equally long, so they hold the larger of an uplink and a downlink
        uplink = uplink_layout(experiment, model)
        is_larger = uplink.payload_bytes > model.payload_bytes
        layout = uplink if radio.kind == "analog" or is_free or is_larger else model
    if radio.kind == "analog":
        one_by_one = radio.analog.superposition == "orthogonal"
        # Each sender announces the energy of its blocks, then the receiver announces their scale.
        senders = 1 if one_by_one else max_degree
        norms_s = bare.side_airtime_s(NORM_BITS * num_blocks(radio, layout))
        turn_s = bare.symbols_airtime_s(layout.coded.num_values) + (senders + 1) * norms_s
        turn_s += senders * statistics_airtime_s(bare, layout)
        packet_s = bare.symbols_airtime_s(layout.coded.values_per_packet)
        turns = Turns(max_degree if one_by_one else 1, 0)
        analog = Access(radio, num_slots, bandwidth_hz, turns.data, turn_s, turns.ack, 0.0, packet_s)
        return _with_downlink(analog, model, is_ideal=is_free) if server else analog
    modulation = permitted(radio, slowest)[0]
    bitmap_bits = layout.num_packets
    side_bits = max(STATS_BITS if experiment.announces_steps else 0, bitmap_bits if radio.attempts > 1 else 0)
    turn_s = bare.frame_airtime_s(layout, modulation, side_bits=side_bits)
    turns = Turns(max_degree if radio.cast == "unicast" else 1, max_degree if radio.acknowledged else 0)
    if num_slots and experiment.links_change and experiment.aggregation.staleness_rounds:
        turns = Turns(1, turns.ack)  # a round uses few of the possible links; its unicasts queue for one turn
    if server:
        turns = Turns(
            server.num_data, server.num_acks if radio.attempts > 1 or experiment.codec.has_memory else 0
        )
    return Access(
        radio,
        num_slots,
        bandwidth_hz,
        turns.data,
        turn_s,
        turns.ack,
        bare.ack_airtime_s(bitmap_bits) if turns.ack else 0.0,
        bare.packets_airtime_s(float(layout.max_packet_bits), modulation),
        slowest,
        parallel_acks,
        has_ideal_downlink=is_free,
    )


def _with_downlink(uplink: Access, layout: Layout, *, is_ideal: bool) -> Access:
    """Append the downlink to a server's analog uplink: one uncoded broadcast at `radio.modulation`."""
    rate = "adaptive" if uplink.radio.has_capacity_rate else "fixed"
    radio = uplink.radio.model_copy(update={"rate": rate, "code_rate": 1.0, "cast": "broadcast"})
    access = replace(uplink, radio=radio, data_turns=1, uplink=uplink, has_ideal_downlink=is_ideal)
    return replace(access, data_turn_s=0.0 if is_ideal else access.frame_airtime_s(layout, radio.modulation))


def plan_scheduled_access(
    experiment: Experiment,
    layout: Layout,
    *,
    links: Access,
    turns: Turns,
    slowest: Modulation = ROBUST,
) -> Access:
    """Plan the slot timing of a tree or a ring for frames of at most this layout.

    Such frames carry side information and go to some of the neighbours only. They are acknowledged only if
    packets are retransmitted. A round takes many short superframes, so none makes room for computing.

    links: slot timing of gossip, whose slots and bands are reused.
    slowest: with adaptive rates, the slowest modulation that the links of the tree or ring may choose.
    """
    radio = experiment.radio
    if radio.kind == "ideal":
        return links
    modulation, has_acks = permitted(radio, slowest)[0], radio.attempts > 1
    scalar_bits = STATS_BITS if experiment.announces_steps else 0
    side_bits = scalar_bits + partial_mean_bits(has_stamps=experiment.codec.has_memory) * layout.num_packets
    access = replace(
        links,
        data_turns=turns.data,
        data_turn_s=links.frame_airtime_s(layout, modulation, side_bits=side_bits),
        ack_turns=turns.ack if has_acks else 0,
        ack_turn_s=links.ack_airtime_s(layout.num_packets) if has_acks else 0.0,
        packet_s=links.packets_airtime_s(float(layout.max_packet_bits), modulation),
        slowest=slowest,
        pauses=None,
    )
    if radio.duty_cycle == 1:
        return access
    busiest_s = _on_air_s(access, Turns(access.data_turns, access.ack_turns))
    return _within_duty_cycle(access, busiest_s / radio.duty_cycle)


def waiting_power_w(radio: Radio, hardware: Hardware) -> float:
    """Return the power of a device that waits in an exchange; without slots it has to listen."""
    return hardware.idle_power_w + (hardware.rx_power_w if radio.contends else 0.0)


def shares_band(radio: Radio) -> bool:
    """Return whether simultaneous transmissions divide the band."""
    return radio.access == "parallel" and radio.shared_bandwidth


def link_bandwidth_hz(experiment: Experiment, num_colours: int, max_degree: int) -> float:
    """Return the bandwidth of one transmission, unless a policy gives it more."""
    radio, equal_hz = experiment.radio, equal_part_hz(experiment, num_colours, max_degree)
    if radio.kind == "digital" and is_custom(experiment.policy.kind):
        return min(equal_hz, experiment.policy.min_band_share * radio.bandwidth_hz)
    return equal_hz


def equal_part_hz(experiment: Experiment, num_colours: int, max_degree: int) -> float:
    """Return the whole band, or with `shared_bandwidth` the part of one transmission.

    The band is divided among the colours. A colour's part is divided among the transmissions that a device
    may have at once: one, one for each neighbour, or along a tree one up and one down. A frame is
    acknowledged in its own part. With a server each uplink and each downlink has a part.
    """
    radio = experiment.radio
    if not shares_band(radio):
        return radio.bandwidth_hz
    if experiment.aggregation.kind == "server":
        return radio.bandwidth_hz / (experiment.aggregation.clusters * ServerTurns.of(experiment).num_data)
    up_and_down = experiment.aggregation.kind in ("tree", "auto")
    at_once = max_degree if radio.cast == "unicast" else min(1 + up_and_down, max_degree)
    return radio.bandwidth_hz / (max(num_colours, 1) * max(at_once, 1))


def num_blocks(radio: Radio, layout: Layout) -> int:
    """Return the number of fading blocks of an analog frame."""
    return -(-layout.coded.num_packets // radio.coherence_packets) if radio.coherence_packets else 1


def statistics_airtime_s(access: Access, layout: Layout) -> float:
    """Return the airtime of one sender's running statistics in an analog frame.

    They are side information after its norms, since as amplitudes they would take all the power.
    """
    norm_bits = NORM_BITS * num_blocks(access.radio, layout)
    return access.side_airtime_s(norm_bits + STATISTIC_BITS * layout.num_exact) - access.side_airtime_s(
        norm_bits
    )
