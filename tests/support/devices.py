"""Devices for tests, over a simulated network or over sockets."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from types import SimpleNamespace

import numpy as np
import torch
import zmq

from node.aggregation.create import create_aggregator
from node.host.processor import bring
from node.host.stopwatch import Stopwatch
from node.peers.membership import Membership
from node.radio.radio import DeviceRadio
from node.transport.transport import Delivery, Outlook
from node.transport.zmq import ZmqTransport
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation, Codec
from protocol.experiment.sections.radio import Mobility
from protocol.experiment.sections.runtime import Runtime
from protocol.link.channel import frame_layout
from protocol.wire.codecs.codec import encode
from protocol.wire.device_stats import DeviceStats
from protocol.wire.frame import (
    FLAG_FINAL,
    HEADER_BYTES,
    MODULATION_NUMBER,
    Header,
    Kind,
    codec_fields,
    run_number,
)
from protocol.wire.messages.from_coordinator import Neighbour, Start, Welcome
from tests.support.builders import make_cost_estimate
from tests.support.ether import PATIENCE_S, Port, short_run

LIVENESS_WALL_S = 16.0
NUM_VALUES = 300
RUN_ID, EPOCH = "a-run", 2


def use_link_layer(monkeypatch):
    """Send whole frames through the simulated radio, even if it is ideal."""
    for module in ("node.radio.create", "protocol.link.buckets"):
        monkeypatch.setattr(f"{module}.needs_link_layer", lambda _: True)


def incarnation_of(device):
    return device + 3


def mean_snr_db(receiver, sender):
    """Return a mean SNR, equal in both directions; packet loss is high on some links and low on others."""
    return 8.0 + 5 * ((receiver + sender) % 3)


def position_m(device):
    return (20.0 * device, 10.0 * (device % 3))


def experiment_of(
    radio, *, devices=4, codec="float32", deadline_air_s=float("inf"), mobility=None, **aggregation
):
    return Experiment(
        seed=11,
        devices=devices,
        codec=Codec(kind=codec, packet_bytes=64),
        radio=radio if "grid" in radio.model_fields_set else radio.model_copy(update={"grid": "continuous"}),
        device={"cycles_per_sample": 2e6, "tx_circuit_power_w": 0.0},
        mobility=mobility or Mobility(),
        aggregation=Aggregation(round_deadline_air_s=deadline_air_s, **aggregation),
        runtime=Runtime(liveness_wall_s=LIVENESS_WALL_S),
    )


def complete(num_devices):
    return np.full((num_devices, num_devices), 1 / num_devices)


def ring(num_devices):
    weights = np.eye(num_devices)
    return (weights + np.roll(weights, 1, axis=0) + np.roll(weights, -1, axis=0)) / 3


def path(num_devices):
    """Return the Metropolis weights of a path of three or more devices."""
    edges = np.eye(num_devices, k=1) + np.eye(num_devices, k=-1)
    return edges / 3 + np.diag(1 - edges.sum(axis=1) / 3)


def neighbours_of(weights, device):
    return [other for other in np.flatnonzero(weights[device]).tolist() if other != device]


def colours_of(weights):
    """Colour the devices greedily, so that no two within two hops share a colour."""
    near = (weights != 0).astype(int)
    near = near @ near > 0
    colours = []
    for device in range(len(weights)):
        taken = {colours[other] for other in range(device) if near[device, other]}
        colours.append(next(colour for colour in range(device + 1) if colour not in taken))
    return colours


def start_of(weights, device, snr_db=mean_snr_db, slowest="bpsk"):
    """Return a device's Start message; neighbours are in descending order, as order must not matter."""
    colours = colours_of(weights)
    neighbours = tuple(
        Neighbour(
            device=other,
            incarnation=incarnation_of(other),
            address="",
            weight=weights[device, other],
            mean_snr_db=snr_db(device, other),
            mean_snr_there_db=snr_db(other, device),
            slot=colours[other],
            turn=neighbours_of(weights, other).index(device),
            position_m=position_m(other),
        )
        for other in reversed(neighbours_of(weights, device))
    )
    return Start(
        neighbours=neighbours,
        slot=colours[device],
        num_slots=max(colours) + 1,
        max_degree=max(len(neighbours_of(weights, other)) for other in range(len(weights))),
        slowest=slowest,
        position_m=position_m(device),
        cost_estimate=make_cost_estimate(),
    )


def learned(device, round_):
    """Return the update of local training, different for each device and round."""
    return np.random.default_rng([device, round_]).standard_normal(NUM_VALUES, dtype=np.float32)


def fresh():
    """Return the initial parameters of all devices."""
    return torch.zeros(NUM_VALUES)


class Told:
    """A control plane that delivers these messages once; an exception is raised."""

    def __init__(self, *news):
        self._news = list(news)

    def say_given_up(self, devices):
        pass

    def news(self):
        news, self._news = self._news, []
        for said in news:
            if isinstance(said, Exception):
                raise said
        return news


class Met:
    """A transport that is already connected to all neighbours."""

    def __init__(self, transport):
        self._transport = transport

    def __getattr__(self, name):
        return getattr(self._transport, name)

    def meet(self, start, awaited):
        pass


class Line:
    """A device's connection to the coordinator, with a replaceable control plane."""

    def __init__(self):
        self.other_end = Told()

    def __getattr__(self, name):
        return getattr(self.other_end, name)


@dataclass
class Past:
    """History of a device: parameters, link reports, cost and bytes of each round."""

    x: list = field(default_factory=list)
    links: list = field(default_factory=list)
    cost: list = field(default_factory=list)
    averaged: list = field(default_factory=list)
    bytes_sent: list = field(default_factory=list)

    @property
    def air_s(self):
        return [spent.air_s for spent in self.cost]


def drift(pasts, num_rounds):
    """Return the largest difference between the mean parameters and the mean of all updates."""
    means = [sum(learned(device, round_) for round_ in range(num_rounds)) for device in pasts]
    mixed = [past.x[-1] for past in pasts.values()]
    return np.abs(np.mean(mixed, axis=0, dtype=np.float64) - np.mean(means, axis=0, dtype=np.float64)).max()


class Device:
    """A device of an experiment, over any transport."""

    def __init__(self, experiment, weights, number, transport, *, snr_db=mean_snr_db, slowest="bpsk"):
        welcome = Welcome(
            run_id=RUN_ID,
            correction_epoch=EPOCH,
            device=number,
            incarnation=incarnation_of(number),
            experiment=experiment,
            run_dir="",
        )
        self.number = number
        self.experiment = experiment
        self.layout = frame_layout(experiment, NUM_VALUES)
        self.x = fresh()
        start = start_of(weights, number, snr_db, slowest)
        self.radio = DeviceRadio(experiment, start, self.layout, number)
        self.control, self.watch = Line(), Stopwatch()
        self.aggregator, self.peers, *_ = create_aggregator(
            welcome,
            start,
            Met(transport),
            self.radio,
            self.layout,
            self.x,
            self.control,
            self.watch,
            can_gossip=lambda max_energy_j: True,
        )
        self.gossip = getattr(self.aggregator, "gossip", self.aggregator)

    def exchange(self, round_, *, x=None, trained=None, control=None):
        """Begin a round and run its first exchange; return as `gossip_step`."""
        self.learn(round_, x=x, trained=trained)
        return self.gossip_step(round_, 0, control=control)

    def learn(self, round_, *, x=None, trained=None):
        """Begin a round: add x, or a training update by default, to the parameters."""
        self.x += bring(learned(self.number, round_) if x is None else x, self.x.device)
        self.radio.begin_round()
        self.radio.compute(trained)

    def gossip_step(self, round_, gossip_step, *, control=None):
        """Run one exchange; return x as neighbours decode it, and the received models."""
        self.control.other_end = control or Told()
        return self.gossip.exchange(self.x, round_, gossip_step, DeviceStats())

    def live(self, rounds, *, before_round=lambda round_: None, control=None, trained=None):
        """Run rounds as the agent does; return their history."""
        past = Past()
        self.control.other_end = control or Told()
        for round_ in rounds:
            before_round(round_)
            self.learn(round_, trained=trained)
            outcome = self.aggregator.average(self.x, round_, DeviceStats(), contributes=True, is_last=False)
            past.averaged.append(outcome.averaged)
            past.x.append(self.x.cpu().numpy().copy())
            past.links.append(self.radio.tally().link_reports())
            past.cost.append(self.radio.tally().round_cost())
            past.bytes_sent.append(self.peers.bytes_sent())
        return past


def membership_of(control, **runtime):
    """Return the membership of a device to which no frame ever comes."""
    welcome = SimpleNamespace(run_id=RUN_ID, experiment=Experiment(runtime=Runtime(**runtime)))
    transport = SimpleNamespace(receive=lambda _: None, look=lambda _: Outlook.QUIET)
    peers = SimpleNamespace(inbox=SimpleNamespace(round=0, is_dead=None), epoch=None, neighbours={})
    return Membership(welcome, peers, transport, control)


def live_together(ether, experiment, weights, num_rounds, *, snr_db=mean_snr_db, ports=None):
    """Run all devices of an experiment over a simulated network."""
    ports = ports or [Port(ether, number) for number in range(len(weights))]

    def program(number):
        device = Device(experiment, weights, number, ports[number], snr_db=snr_db)
        return lambda: device.live(range(num_rounds))

    return ether.run({number: program(number) for number in range(len(weights))})


def header_of(experiment, sender, payload, **changes):
    """Return the header of a frame from `sender`, by default of round 0."""
    codec, flags, num_values, packet_bytes = codec_fields(frame_layout(experiment, NUM_VALUES))
    radio = experiment.radio
    usual = {
        "kind": Kind.PARAMETERS,
        "run": run_number(RUN_ID),
        "correction_epoch": EPOCH,
        "sender": sender,
        "incarnation": incarnation_of(sender),
        "round": 0,
        "part": 0,
        "attempt": 0,
        "modulation": 0 if radio.kind == "analog" else MODULATION_NUMBER[radio.modulation],
        "codec": codec,
        "flags": flags,
        "num_values": num_values,
        "packet_bytes": packet_bytes,
        "payload_bytes": len(payload),
        "air_s": 0.0,
    }
    return Header(**(usual | changes))


def frame_from(experiment, sender, *, round_=0, **changes):
    """Return a delivered frame with a device's training update; `changes` apply to the header."""
    layout = frame_layout(experiment, NUM_VALUES)
    payload = np.zeros(layout.payload_bytes, dtype=np.uint8)
    encode(learned(sender, round_), layout, payload, np.random.default_rng(0))
    header = header_of(experiment, sender, payload, round=round_, **changes)
    return Delivery(str(sender), header.pack(), payload)


def ack_from(experiment, sender, *, got=None, final=True, **changes):
    """Return a delivered acknowledgement of the packets in `got`, by default of all."""
    layout = frame_layout(experiment, NUM_VALUES)
    payload = np.packbits(np.ones(layout.num_packets, dtype=bool) if got is None else got)
    flags = codec_fields(layout)[1] | (FLAG_FINAL if final else 0)
    header = header_of(experiment, sender, payload, kind=Kind.ACK, flags=flags, modulation=0, **changes)
    return Delivery(str(sender), header.pack(), payload)


@contextmanager
def sockets(scheme, experiment, weights, *, by_way_of=lambda address: address):
    """Connect one ZeroMQ transport per device; `by_way_of` maps an address to the one to connect to."""
    frame_bytes = frame_layout(experiment, NUM_VALUES).payload_bytes + HEADER_BYTES
    with ExitStack() as stack:
        context = stack.enter_context(zmq.Context())
        transports = [
            stack.enter_context(
                ZmqTransport.open(
                    context,
                    "tcp://127.0.0.1:*" if scheme == "tcp" else f"inproc://{number}",
                    name=str(number),
                    frame_bytes=frame_bytes,
                    queue_bytes=2**20,
                )
            )
            for number in range(len(weights))
        ]
        for number, transport in enumerate(transports):
            for other in neighbours_of(weights, number):
                transport.connect(other, by_way_of(transports[other].address))
        yield transports


def live_over_sockets(scheme, experiment, weights, num_rounds, *, by_way_of=lambda address: address):
    """Run all devices of an experiment over ZeroMQ, one thread each."""
    with (
        short_run(),
        sockets(scheme, experiment, weights, by_way_of=by_way_of) as transports,
        ThreadPoolExecutor(len(weights)) as pool,
    ):
        lives = [
            pool.submit(Device(experiment, weights, number, transport).live, range(num_rounds))
            for number, transport in enumerate(transports)
        ]
        return {number: life.result(PATIENCE_S) for number, life in enumerate(lives)}
