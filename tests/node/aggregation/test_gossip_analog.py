"""Analog gossip between real devices in one process: superposition, noise, cost and timing.

Random quantities are tested at 99 % over all cases of a test together (Bonferroni); seeds are fixed.
"""

from dataclasses import dataclass
from functools import partial
from math import ceil

import numpy as np
import pytest
from scipy.stats import chi2, norm

from benchmarks.consensus import CASES, run
from node.learning.training import Trained
from node.transport.transport import Delivery
from protocol.experiment.sections.aggregation import Aggregation
from protocol.experiment.sections.radio import Analog, Radio
from protocol.link.channel import TransmissionKey, frame_layout
from protocol.wire.codecs.codec import side_bytes
from protocol.wire.frame import HEADER_BYTES, Kind
from protocol.wire.messages.from_coordinator import DeviceDied
from tests.support.covering import every_pair
from tests.support.devices import (
    NUM_VALUES,
    Device,
    Told,
    complete,
    experiment_of,
    header_of,
    incarnation_of,
    learned,
    live_over_sockets,
    live_together,
    mean_snr_db,
    neighbours_of,
    path,
    ring,
)
from tests.support.ether import Ether, Faulty, Port, Script
from tests.support.oracle import Oracle

ERROR = 0.01
UNEVEN = np.array(
    [[0.55, 0.30, 0.10, 0.05], [0.30, 0.45, 0.00, 0.25], [0.10, 0.00, 0.50, 0.40], [0.05, 0.25, 0.40, 0.30]]
)
"""Weights that differ between all links."""
BANDWIDTH_HZ = 1e6
POWER_W = 0.01  # 10 dBm
SYMBOLS_S = NUM_VALUES / 2 / BANDWIDTH_HZ
PARTS = pytest.mark.parametrize("superposition", ["over_the_air", "orthogonal"])


def loud(a, b):
    """Return an SNR at which noise is far below the rounding of float32."""
    return 200.0


def radio_of(*, fading="none", coherence_packets=0, access="tdma", **analog):
    config = Analog(**analog)
    return Radio(
        kind="analog", fading=fading, coherence_packets=coherence_packets, access=access, analog=config
    )


def play(experiment, weights, program, *, snr_db=loud, ports=None, ether=None):
    """Run a program on each device; return the results."""
    ether = ether or Ether(len(weights))
    ports = ports or [Port(ether, number) for number in range(len(weights))]
    devices = [Device(experiment, weights, number, port, snr_db=snr_db) for number, port in enumerate(ports)]
    return ether.run({device.number: partial(program, device) for device in devices})


def mix(device, round_, **changes):
    """Run one round; return x before and after mixing."""
    xhat, arrived = device.exchange(round_, **changes)
    before = device.x.numpy().copy()
    arrived.mix_(device.x, xhat)
    return before, device.x.numpy().copy()


def set_to(device, x):
    """Return the update that moves the parameters of a device to x."""
    return (x - device.x.numpy()).astype(np.float32)


@dataclass
class Central:
    """Central computation of all devices in float64, from all weights and channels, without noise."""

    experiment: object
    weights: np.ndarray
    snr_db: object = loud

    def __post_init__(self):
        self.oracle = Oracle(self.experiment, self.weights, snr_db=self.snr_db)
        self.layout = self.oracle.layout
        refresh = self.experiment.radio.refresh or self.experiment.radio
        packets = self.experiment.model_copy(update={"radio": refresh})
        self.digital = Oracle(packets, self.weights, snr_db=self.snr_db)
        packets = self.experiment.radio.coherence_packets or self.layout.num_packets
        self.num_blocks = ceil(self.layout.num_packets / packets)
        self.starts = np.arange(0, NUM_VALUES, packets * self.layout.values_per_packet)
        self.sizes = np.diff(np.append(self.starts, NUM_VALUES))

    def gains(self, round_, sender, receiver):
        """Return the power gain of each block in the receiver's slot."""
        one_by_one = self.experiment.radio.analog.superposition == "orthogonal"
        turn = neighbours_of(self.weights, receiver).index(sender) if one_by_one else 0
        key = TransmissionKey(round_, sender, self.oracle.colours[receiver], turn)
        return self.oracle.link(sender, receiver).block_gains(key, self.num_blocks)

    def beta(self, round_, sender, receiver):
        """Return for each block whether the sender transmits it."""
        return self.gains(round_, sender, receiver) >= self.experiment.radio.analog.gain_threshold

    def refreshed(self, round_, sender, receiver):
        """Return for each value whether digital gossip over the same link would mix it."""
        return np.repeat(self.digital.mask(round_, sender, receiver), self.layout.values_of_each())

    def lives(self, num_rounds):
        """Return x after each round, x_i += sum_j W_ij beta_ij (x_j - x_i).

        With differences, x_i += sum_j W_ij (c_ij - x_i), and the copy c_ij becomes x_j if received. A refresh
        is digital gossip; it sets c_ij = x_j for the packets that arrived from all neighbours.
        """
        radio, num_devices = self.experiment.radio, len(self.weights)
        differences, every = radio.analog.payload == "differences", radio.analog.refresh_rounds
        xs, rounds = np.zeros((num_devices, NUM_VALUES)), []
        copies = np.zeros((num_devices, num_devices, NUM_VALUES))
        for round_ in range(num_rounds):
            xs = xs + [learned(device, round_) for device in range(num_devices)]
            refreshes = differences and every and (round_ + 1) % every == 0
            mixed = xs.copy()
            for i in range(num_devices):
                others = neighbours_of(self.weights, i)
                refreshed = {j: self.refreshed(round_, j, i) for j in others} if refreshes else {}
                for j in others:
                    if refreshes:
                        mixed[i] += self.weights[i, j] * refreshed[j] * (xs[j] - xs[i])
                        copies[i, j] = np.where(np.all([*refreshed.values()], axis=0), xs[j], copies[i, j])
                        continue
                    beta = np.repeat(self.beta(round_, j, i), self.sizes)
                    copies[i, j] = np.where(beta, xs[j], copies[i, j])
                    mixed[i] += self.weights[i, j] * (1 if differences else beta) * (copies[i, j] - xs[i])
            xs = mixed
            rounds.append(xs)
        return rounds


def test_central_computation_of_ideal_gossip():
    """The tests below compare devices with this computation."""
    xs = np.zeros((4, NUM_VALUES))
    for round_ in range(3):
        xs = UNEVEN @ (xs + [learned(device, round_) for device in range(4)])
    for payload in ("models", "differences"):
        found = Central(experiment_of(radio_of(payload=payload)), UNEVEN).lives(3)[-1]
        np.testing.assert_allclose(found, xs, atol=1e-12)


@PARTS
@pytest.mark.parametrize(
    "config", [{}, {"payload": "differences", "refresh_rounds": 0}], ids=["models", "differences"]
)
def test_matches_ideal_gossip_without_noise(superposition, config):
    """Within the rounding of float32: values up to 8, and about 20 operations with errors of 6e-8."""
    radio = radio_of(superposition=superposition, **config)
    found = live_together(Ether(4), experiment_of(radio), UNEVEN, 4, snr_db=loud)
    ideal = live_together(Ether(4), experiment_of(Radio(kind="ideal")), UNEVEN, 4)
    for device, past in found.items():
        np.testing.assert_allclose(past.x, ideal[device].x, rtol=0, atol=1e-5)
        assert all(report.missing == "" for reports in past.links for report in reports.values())


FADES = {
    "whole rounds": {"coherence_packets": 0},
    "few packets": {"coherence_packets": 2},
    "one packet": {"coherence_packets": 1},
}


@every_pair(superposition=["over_the_air", "orthogonal"], payload=["models", "differences"], fades=FADES)
def test_silent_blocks(superposition, fades, payload):
    """They are not mixed. With differences, the receiver keeps its copy until the next difference."""
    radio = radio_of(
        fading="rayleigh",
        superposition=superposition,
        gain_threshold=0.6,
        payload=payload,
        refresh_rounds=5,
        **FADES[fades],
    )
    experiment, num_rounds = experiment_of(radio), 7
    central = Central(experiment, UNEVEN)
    pasts = live_together(Ether(4), experiment, UNEVEN, num_rounds, snr_db=loud)
    for round_, xs in enumerate(central.lives(num_rounds)):
        for device, past in pasts.items():
            np.testing.assert_allclose(past.x[round_], xs[device], rtol=0, atol=3e-5)
    packets = np.minimum(FADES[fades]["coherence_packets"] or 10**6, central.layout.num_packets)
    lost = []
    for device, past in pasts.items():
        for round_, reports in enumerate(past.links):
            if payload == "differences" and round_ == 4:  # the refresh
                assert all(report.packets_lost == 0 for report in reports.values())
                continue
            for other, report in reports.items():
                silent = ~np.repeat(central.beta(round_, other, device), packets)[
                    : central.layout.num_packets
                ]
                assert report.packets_lost == np.count_nonzero(silent)
                assert report.packets_sent == central.layout.num_packets
                lost.append(report.packets_lost / central.layout.num_packets)
    assert 0.2 < np.mean(lost) < 0.8  # or it would prove nothing


@PARTS
def test_round_long_fades_preserve_mean(superposition):
    radio = radio_of(fading="rayleigh", superposition=superposition, gain_threshold=0.6)
    pasts = live_together(Ether(4), experiment_of(radio), UNEVEN, 6, snr_db=loud)
    lost = {
        (device, other): [reports[other].packets_lost for reports in past.links]
        for device, past in pasts.items()
        for other in past.links[0]
    }
    assert all(lost[one, other] == lost[other, one] for one, other in lost)
    assert len({tuple(of_link) for of_link in lost.values()}) > 2
    assert any(map(any, lost.values()))
    mean = np.mean([past.x[-1] for past in pasts.values()], axis=0, dtype=np.float64)
    all_learned = np.mean(
        [sum(learned(device, round_).astype(np.float64) for round_ in range(6)) for device in range(4)],
        axis=0,
    )
    np.testing.assert_allclose(mean, all_learned, rtol=0, atol=3e-6)


NOISY = {
    "models": radio_of(fading="rayleigh", coherence_packets=2, gain_error_variance=0.05),
    "one after the other": radio_of(fading="rayleigh", superposition="orthogonal"),
    "differences": radio_of(
        fading="rayleigh",
        coherence_packets=4,
        payload="differences",
        refresh_rounds=3,
        gain_error_variance=0.01,
    ),
}


@pytest.mark.parametrize("radio", NOISY)
def test_arrival_order_does_not_change_results(radio):
    experiment, weights = experiment_of(NOISY[radio], devices=5), complete(5)
    first = live_over_sockets("tcp", experiment, weights, num_rounds=4)
    lives = []
    orders = set()
    for seed in range(2):
        ether = Ether(5, seed)
        lives.append(live_together(ether, experiment, weights, num_rounds=4))
        orders.add(tuple(ether.arrivals))
        assert ether.wall_s == 0  # no timeout
    assert len(orders) == 2
    for pasts in lives:
        for device, past in pasts.items():
            assert np.array_equal(past.x, first[device].x)
            assert past.links == first[device].links
            assert past.cost == first[device].cost


@PARTS
@pytest.mark.parametrize("coherence_packets", [0, 2])
def test_noise_energy(superposition, coherence_packets):
    """Per block nu^2 = max_j W^2 ||s||^2 / (SNR_j g_j) over the air, or the sum over j if orthogonal.

    Residuals divided by their standard deviation are N(0, 1), so the sum of their squares is chi-squared.
    Residuals of different rounds and devices do not correlate, since their random streams differ.
    """
    radio = radio_of(
        fading="rayleigh",
        coherence_packets=coherence_packets,
        superposition=superposition,
        gain_threshold=0.3,
    )
    experiment, num_rounds = experiment_of(radio), 20
    central = Central(experiment, UNEVEN, mean_snr_db)
    xs = [(1 + device) * learned(device, 0) for device in range(4)]

    def program(device):
        return [mix(device, round_, x=set_to(device, xs[device.number])) for round_ in range(num_rounds)]

    rows, square, degrees = [], 0.0, 0
    energies = np.array([np.add.reduceat(x.astype(np.float64) ** 2, central.starts) for x in xs])
    for i, past in play(experiment, UNEVEN, program, snr_db=mean_snr_db).items():
        for round_, (before, after) in enumerate(past):
            residual, needs = after.astype(np.float64) - before, []
            for j in neighbours_of(UNEVEN, i):
                beta, gains = central.beta(round_, j, i), central.gains(round_, j, i)
                residual -= (
                    UNEVEN[i, j] * np.repeat(beta, central.sizes) * (xs[j].astype(np.float64) - before)
                )
                snr = 10 ** (mean_snr_db(i, j) / 10) * gains
                needs.append(np.where(beta, UNEVEN[i, j] ** 2 * energies[j] / snr, 0))
            nu2 = np.max(needs, axis=0) if superposition == "over_the_air" else np.sum(needs, axis=0)
            deviation = np.sqrt(np.repeat(nu2 / central.sizes, central.sizes))
            assert np.abs(residual[deviation == 0]).max(initial=0) < 1e-5  # no sender: no noise
            normal = residual[deviation > 0] / deviation[deviation > 0]
            square, degrees = square + np.sum(normal**2), degrees + len(normal)
            if len(normal) == NUM_VALUES:
                rows.append(normal)
    assert chi2.ppf(ERROR / 2 / 4, degrees) < square < chi2.isf(ERROR / 2 / 4, degrees)
    assert degrees > 0.8 * 4 * num_rounds * NUM_VALUES
    correlations = np.corrcoef(rows)[np.triu_indices(len(rows), 1)]
    bound = norm.isf(ERROR / 2 / 4 / len(correlations)) / np.sqrt(NUM_VALUES)
    assert np.abs(correlations).max() < bound


def test_gain_error_variance():
    """With one neighbour a block's residual is W |eps| ||s||; 2 |eps|^2 / v is chi-squared of 2 degrees."""
    variance, num_rounds = 0.1, 20
    radio = radio_of(coherence_packets=1, gain_error_variance=variance)
    experiment, weights = experiment_of(radio, devices=3), path(3)
    starts = Central(experiment, weights).starts
    xs = [learned(device, 0) for device in range(3)]

    def program(device):
        return [mix(device, round_, x=set_to(device, xs[device.number])) for round_ in range(num_rounds)]

    squares, pasts = [], play(experiment, weights, program)
    for i in (0, 2):  # both receive device 1, with independent errors
        sent = xs[1].astype(np.float64) / 3
        for before, after in pasts[i]:
            residual = after - (before * 2 / 3 + sent)
            squares.append(np.add.reduceat(residual**2, starts) / np.add.reduceat(sent**2, starts))
    squares = np.concatenate(squares)
    assert len(np.unique(squares.round(6))) > 0.98 * len(squares)  # independent errors in all blocks
    statistic, degrees = 2 * np.sum(squares) / variance, 2 * len(squares)
    assert chi2.ppf(ERROR / 2, degrees) < statistic < chi2.isf(ERROR / 2, degrees)


@PARTS
def test_damped_step_scales_noise(superposition):
    """A step g scales the whole update, so the energy of the noise is g^2 times that of a full step."""
    xs, g, pasts = [learned(device, 0) for device in range(4)], 0.3, {}
    for step in (1.0, g):
        radio = radio_of(superposition=superposition)
        experiment = experiment_of(radio).model_copy(update={"aggregation": Aggregation(step=step)})

        def program(device):
            return device.live(range(1)).x[0]

        pasts[step] = play(experiment, UNEVEN, program, snr_db=mean_snr_db)
    for i in range(4):
        pull = UNEVEN[i] @ np.array(xs, dtype=np.float64) - xs[i]
        noise = pasts[1.0][i] - xs[i] - pull
        damped = pasts[g][i] - xs[i] - g * pull
        np.testing.assert_allclose(damped, g * noise, rtol=0, atol=1e-5)
        assert np.linalg.norm(damped) == pytest.approx(g * np.linalg.norm(noise), rel=1e-4)
        assert np.linalg.norm(noise) > 0.1


def norms_s(num_blocks=1):
    """Return the airtime of the energies of an analog frame, or of a reply: BPSK, one bit per symbol."""
    return 8 * (HEADER_BYTES + 4 * num_blocks) / BANDWIDTH_HZ


def next_start_s(ready_s, offset_s, period_s):
    """Return the start of the first slot that is not before `ready_s`."""
    start_s = offset_s
    while start_s < ready_s - 1e-12:
        start_s += period_s
    return start_s


def samples(device, round_):
    """Return how many samples a device trains on; it varies, and each sample takes 2 ms."""
    return 1 + (3 * device + 5 * round_) % 7


COMPUTE_S = 0.002


def timed(device, num_rounds=3):
    """Run rounds with training; return the clock after each."""
    clocks_s = []
    for round_ in range(num_rounds):
        mix(device, round_, trained=Trained(None, samples(device.number, round_), 0.0))
        clocks_s.append(device.radio.tally().round_cost().air_s)
    return clocks_s


GRAPHS = {"path": (path(4), [0, 1, 2, 0], 3), "ring": (ring(5), [0, 1, 2, 3, 4], 5)}
"""Weights, colours, number of colours."""


@pytest.mark.parametrize("graph", GRAPHS)
@pytest.mark.parametrize("access", ["tdma", "parallel"])
def test_timing_over_the_air(graph, access):
    """All senders start together, in the receiver's slot, once the last of them is ready."""
    weights, colours, num_slots = GRAPHS[graph]
    num_devices = len(weights)
    found = play(experiment_of(radio_of(access=access), devices=num_devices), weights, timed)
    turn_s = SYMBOLS_S + 3 * norms_s()  # energies of two neighbours, one reply
    clocks_s = [0.0] * num_devices
    for round_ in range(3):
        ready_s = [clock_s + COMPUTE_S * samples(i, round_) for i, clock_s in enumerate(clocks_s)]
        starts_s = []
        for i in range(num_devices):
            last_s = max(ready_s[j] for j in neighbours_of(weights, i))
            slotted_s = next_start_s(last_s, colours[i] * turn_s, num_slots * turn_s)
            starts_s.append(slotted_s if access == "tdma" else last_s)
        clocks_s = [
            turn_s + max(starts_s[j] for j in [i, *neighbours_of(weights, i)]) for i in range(num_devices)
        ]
        assert [found[i][round_] for i in range(num_devices)] == pytest.approx(clocks_s, rel=1e-12)


@pytest.mark.parametrize("graph", GRAPHS)
def test_timing_of_orthogonal_senders(graph):
    """Each sender starts in its own turn of the receiver's slot."""
    weights, colours, num_slots = GRAPHS[graph]
    num_devices = len(weights)
    radio = radio_of(superposition="orthogonal")
    found = play(experiment_of(radio, devices=num_devices), weights, timed)
    turn_s = SYMBOLS_S + 2 * norms_s()  # energy of one neighbour, one reply
    clocks_s = [0.0] * num_devices
    for round_ in range(3):
        ready_s = [clock_s + COMPUTE_S * samples(i, round_) for i, clock_s in enumerate(clocks_s)]
        ends_s = list(ready_s)
        for i in range(num_devices):
            for turn, j in enumerate(neighbours_of(weights, i)):
                offset_s = (2 * colours[i] + turn) * turn_s  # two turns per slot: the largest degree
                end_s = turn_s + next_start_s(ready_s[j], offset_s, 2 * num_slots * turn_s)
                ends_s[i], ends_s[j] = max(ends_s[i], end_s), max(ends_s[j], end_s)
        clocks_s = ends_s
        assert [found[i][round_] for i in range(num_devices)] == pytest.approx(clocks_s, rel=1e-12)


def amplitudes_from(experiment, sender, x, **changes):
    """Return the delivery of an analog frame: values and their energy."""
    layout = frame_layout(experiment, NUM_VALUES)
    payload = np.zeros(side_bytes(4) + layout.body_bytes, dtype=np.uint8)
    payload[:4].view("<f4")[:] = np.sum(x.astype(np.float64) ** 2)
    payload[side_bytes(4) :].view("<f4")[:] = x
    header = header_of(experiment, sender, payload, kind=Kind.AMPLITUDES, **changes)
    return Delivery(str(sender), header.pack(), payload)


def scale_from(experiment, sender, share, **changes):
    """Return the delivery of a reply: the share of full power that this device's signal used."""
    payload = np.array([share], dtype="<f4").view(np.uint8)
    header = header_of(experiment, sender, payload, kind=Kind.SCALE, **changes)
    return Delivery(str(sender), header.pack(), payload)


@pytest.mark.parametrize(("share", "sides"), [(np.nan, 2), (-1.0, 1)], ids=["silent in its fade", "too late"])
def test_cost_of_unused_signal(share, sides):
    """A device always sends its own reply, and its norms only if the receiver listened."""
    experiment = experiment_of(radio_of(payload="differences", refresh_rounds=0), devices=2)
    script = Script(amplitudes_from(experiment, 1, learned(1, 0)), scale_from(experiment, 1, share))
    device = Device(experiment, complete(2), 0, script, snr_db=loud)
    device.exchange(0)
    report = device.radio.tally().link_reports()[1]
    assert report.tx_air_s == pytest.approx(sides * norms_s(), rel=1e-12)
    assert report.tx_j == pytest.approx(POWER_W * sides * norms_s(), rel=1e-6)
    assert report.rx_air_s == pytest.approx(SYMBOLS_S + sides * norms_s(), rel=1e-12)


def test_fade_longer_than_frame():
    lives = [
        live_together(Ether(4), experiment_of(radio_of(coherence_packets=packets)), UNEVEN, 2)
        for packets in (10**20, 0)
    ]
    for number, past in lives[0].items():
        assert all((one == other).all() for one, other in zip(past.x, lives[1][number].x, strict=True))


@pytest.mark.parametrize("share", [0.0, 0.25, 1.0])
def test_reply_sets_clock_and_energy(share):
    experiment = experiment_of(radio_of(), devices=2)
    begun_s = 0.03
    script = Script(
        amplitudes_from(experiment, 1, learned(1, 0)), scale_from(experiment, 1, share, air_s=begun_s)
    )
    device = Device(experiment, complete(2), 0, script, snr_db=loud)
    device.exchange(0)
    turn_s = SYMBOLS_S + 2 * norms_s()
    assert device.radio.tally().round_cost().air_s == pytest.approx(begun_s + turn_s, rel=1e-12)
    report = device.radio.tally().link_reports()[1]
    assert report.tx_j == pytest.approx(POWER_W * (share * SYMBOLS_S + 2 * norms_s()), rel=1e-6)
    assert report.tx_air_s == pytest.approx(SYMBOLS_S + 2 * norms_s(), rel=1e-12)


@pytest.mark.parametrize("energy", [-1.0, np.nan, np.inf])
def test_invalid_signal_energy(energy):
    """Power control needs a valid energy: the sender counts as silent, and the reply says so."""
    experiment = experiment_of(radio_of(), devices=2)
    frame = amplitudes_from(experiment, 1, learned(1, 0))
    frame.payload[:4].view("<f4")[:] = energy
    script = Script(frame, scale_from(experiment, 1, 1.0))
    device = Device(experiment, complete(2), 0, script, snr_db=loud)
    _, arrived = device.exchange(0)
    assert not arrived.m.any()
    assert not arrived.s.any()
    assert device.radio.tally().link_reports()[1].packets_not_finite == device.layout.num_packets
    [share] = [payload.view("<f4") for _, header, payload in script.said if header.kind is Kind.SCALE]
    assert np.isnan(share).all()


@PARTS
def test_energy_by_hand(superposition):
    """On a path of three, both ends send to the middle device."""
    weights, snr_db = path(3), {(0, 1): 5.0, (1, 2): 12.0}
    experiment = experiment_of(radio_of(superposition=superposition), devices=3)
    xs = [(3 - device) * learned(device, 0) for device in range(3)]

    def program(device):
        mix(device, 0, x=xs[device.number])
        return device.radio.tally().link_reports()

    reports = play(experiment, weights, program, snr_db=lambda a, b: snr_db[min(a, b), max(a, b)])
    needs = {
        j: np.sum(xs[j].astype(np.float64) ** 2) / 10 ** (snr_db[min(j, 1), max(j, 1)] / 10) for j in (0, 2)
    }
    for j in (0, 2):
        share = needs[j] / max(needs.values()) if superposition == "over_the_air" else 1.0
        # Data at a share of the power; energy and reply at full power.
        assert reports[j][1].tx_j == pytest.approx(POWER_W * (share * SYMBOLS_S + 2 * norms_s()), rel=1e-6)
        # A single sender has full power. Over the air one reply is for both, else each turn has its own.
        sides = 1.5 if superposition == "over_the_air" else 2
        assert reports[1][j].tx_j == pytest.approx(POWER_W * (SYMBOLS_S + sides * norms_s()), rel=1e-6)
        # Each device receives a signal, its norms, and a reply. Superposed signals take the time of one.
        assert reports[j][1].rx_air_s == pytest.approx(SYMBOLS_S + 2 * norms_s(), rel=1e-6)
        signal_s = SYMBOLS_S / 2 if superposition == "over_the_air" else SYMBOLS_S
        assert reports[1][j].rx_air_s == pytest.approx(signal_s + 2 * norms_s(), rel=1e-6)
    assert min(needs.values()) < 0.9 * max(needs.values())


@PARTS
@pytest.mark.parametrize("payload", ["models", "differences"])
def test_transmit_power_limit(superposition, payload):
    radio = radio_of(fading="rayleigh", coherence_packets=2, superposition=superposition, payload=payload)
    pasts = live_together(Ether(4), experiment_of(radio), UNEVEN, 12)
    shares = [
        report.tx_j / (POWER_W * report.tx_air_s)
        for past in pasts.values()
        for reports in past.links
        for report in reports.values()
        if report.tx_air_s
    ]
    assert max(shares) <= 1 + 1e-6
    assert (min(shares) < 0.9) == (superposition == "over_the_air")


@PARTS
@pytest.mark.parametrize("payload", ["models", "differences"])
def test_dead_neighbour(superposition, payload):
    radio = radio_of(superposition=superposition, payload=payload, refresh_rounds=0)
    experiment, ether = experiment_of(radio, devices=3), Ether(3)
    ports = [Port(ether, number) for number in range(3)]

    def program(device):
        if device.number == 1:
            return None
        control = Told(DeviceDied(device=1, incarnation=incarnation_of(1)))
        return device.live(range(3), control=control)

    pasts = play(experiment, complete(3), program, ether=ether, ports=ports)
    assert ether.wall_s == 0
    layout = frame_layout(experiment, NUM_VALUES)
    frame, answer = HEADER_BYTES + side_bytes(4) + layout.body_bytes, HEADER_BYTES + 4
    turn_s = SYMBOLS_S + (3 if superposition == "over_the_air" else 2) * norms_s()
    turns = 1 if superposition == "over_the_air" else 2
    for number in (0, 2):
        past = pasts[number]
        assert past.bytes_sent == [2 * frame + answer, frame + answer, frame + answer]
        for reports in past.links:
            report = reports[1]
            assert (report.missing, report.packets_lost, report.attempts) == ("dead", 0, 0)
            assert (report.tx_air_s, report.rx_air_s, report.tx_j, report.rx_j) == (0, 0, 0, 0)
        # Devices 0 and 2 receive each other in slots 0 and 2, one superframe per round.
        place = (3 - 1) * turns
        starts_s = [(place + 3 * turns * round_) * turn_s for round_ in range(3)]
        assert past.air_s == pytest.approx([start_s + turn_s for start_s in starts_s])
    mass = 2 / 3 if payload == "differences" else 1 / 3  # the copy of device 1 stays at zero
    expected = learned(0, 0) + (learned(2, 0) / 3 - mass * learned(0, 0))
    np.testing.assert_allclose(pasts[0].x[0], expected, atol=1e-5)


LATE_SAMPLES = {(2, 0): 15, (0, 1): 11, (1, 1): 11}
"""(device, round) -> samples. Device 2 is late in round 0, and catches up in round 1."""


def late_in_round_0(device, round_):
    return Trained(None, LATE_SAMPLES.get((device.number, round_), 1), 0.0)


@PARTS
@pytest.mark.parametrize("payload", ["models", "differences"])
def test_late_device(superposition, payload):
    """It is not mixed. With differences, both ends keep their copies until the next differences."""
    turns, norms = (1, 3) if superposition == "over_the_air" else (2, 2)
    superframe_s = 3 * turns * (SYMBOLS_S + norms * norms_s())
    radio = radio_of(superposition=superposition, payload=payload, refresh_rounds=0)
    experiment = experiment_of(radio, devices=3, deadline_air_s=1.9 * superframe_s)
    central, ether = Central(experiment, complete(3)), Ether(3)
    reports_of = {}

    def program(device):
        past = []
        for round_ in range(3):
            past.append(mix(device, round_, trained=late_in_round_0(device, round_))[1])
            reports_of[device.number, round_] = device.radio.tally().link_reports()
        return past

    def beta(round_, sender, receiver):
        return np.array([not (round_ == 0 and sender == 2)])

    central.beta = beta
    pasts = play(experiment, complete(3), program, ether=ether)
    assert ether.wall_s == 0
    for round_, xs in enumerate(central.lives(3)):
        for device, past in pasts.items():
            np.testing.assert_allclose(past[round_], xs[device], rtol=0, atol=1e-5)
            for other, report in reports_of[device, round_].items():
                late = not beta(round_, other, device).all()
                assert report.missing == ("air" if late else "")
                assert report.packets_lost == (central.layout.num_packets if late else 0)
    answer_s = norms_s() / 2 if superposition == "over_the_air" else norms_s()
    for device in (0, 1):  # it was not received, so it sent only its own reply
        assert reports_of[2, 0][device].tx_j == pytest.approx(POWER_W * answer_s)


@PARTS
@pytest.mark.parametrize(("turns", "missing"), [(2.9, "air"), (3.1, "")])
def test_deadline(superposition, turns, missing):
    """The neighbour is ready after 1.5 turns, and sends in the third, device 0's second slot."""
    turn_s = SYMBOLS_S + 2 * norms_s()
    radio = radio_of(superposition=superposition)
    experiment = experiment_of(radio, devices=2, deadline_air_s=turns * turn_s)
    script = Script(
        amplitudes_from(experiment, 1, learned(1, 0), air_s=1.5 * turn_s), scale_from(experiment, 1, 1.0)
    )
    device = Device(experiment, complete(2), 0, script, snr_db=loud)
    device.exchange(0)
    assert device.radio.tally().link_reports()[1].missing == missing


@PARTS
def test_wait_for_late_device(superposition):
    """They stop waiting in the last slot that ends before the deadline, since they cannot know the future."""
    turns, norms = (1, 3) if superposition == "over_the_air" else (2, 2)
    turn_s = SYMBOLS_S + norms * norms_s()
    superframe_s = 3 * turns * turn_s
    deadline_s = COMPUTE_S + 2.9 * superframe_s
    experiment = experiment_of(
        radio_of(superposition=superposition), devices=3, deadline_air_s=2.9 * superframe_s
    )

    def program(device):
        mix(device, 0, trained=late_in_round_0(device, 0))
        return device.radio.tally().round_cost().air_s

    clocks_s = play(experiment, complete(3), program)
    latest_s = []
    for device in (0, 1):
        start_s = (device * turns + turns - 1) * turn_s  # the turn of device 2 is the last one
        while start_s + superframe_s + turn_s <= deadline_s:
            start_s += superframe_s
        latest_s.append(start_s)
    if superposition == "over_the_air":  # they send to each other in that slot
        assert [clocks_s[0], clocks_s[1]] == pytest.approx([max(latest_s) + turn_s] * 2, rel=1e-12)
    else:
        assert [clocks_s[0], clocks_s[1]] == pytest.approx(latest_s, rel=1e-12)


def values_sent(port, round_):
    """Return the amplitudes that a device sent to each neighbour in a round."""
    return {
        device: payload[-4 * NUM_VALUES :].view("<f4")
        for device, header, payload in port.said
        if header.kind is Kind.AMPLITUDES and header.round == round_
    }


@PARTS
def test_differences_from_receiver_copy(superposition):
    """Devices send differences from the receiver's copy, and the receiver mixes its copies."""
    radio = radio_of(
        fading="rayleigh",
        superposition=superposition,
        gain_threshold=0.6,
        payload="differences",
        refresh_rounds=0,
        coherence_packets=2,
    )
    experiment, ether = experiment_of(radio), Ether(4)
    ports = [Port(ether, number) for number in range(4)]
    central = Central(experiment, UNEVEN)
    arrived_s = {}

    def program(device):
        past = []
        for round_ in range(5):
            xhat, arrived = device.exchange(round_)
            arrived_s[device.number, round_] = arrived.s.numpy().astype(np.float64)
            past.append(device.x.numpy().astype(np.float64))
            arrived.mix_(device.x, xhat)
        return past

    pasts = play(experiment, UNEVEN, program, ports=ports, ether=ether)
    copies = np.zeros((4, 4, NUM_VALUES))
    for round_ in range(5):
        for i in range(4):
            for j in neighbours_of(UNEVEN, i):
                change = pasts[j][round_] - copies[i, j]
                np.testing.assert_allclose(values_sent(ports[j], round_)[i], change, rtol=0, atol=1e-6)
                beta = np.repeat(central.beta(round_, j, i), central.sizes)
                copies[i, j] = np.where(beta, pasts[j][round_], copies[i, j])
            held = sum(UNEVEN[i, j] * copies[i, j] for j in neighbours_of(UNEVEN, i))
            np.testing.assert_allclose(arrived_s[i, round_], held, rtol=0, atol=3e-6)


DIGITAL = {
    "losses": {"modulation": "qam16"},
    "retransmissions": {"arq": "selective_repeat", "max_attempts": 3, "fading": "rayleigh"},
    "unicast": {"cast": "unicast", "access": "parallel", "rate": "adaptive", "fading": "rayleigh"},
}


@pytest.mark.parametrize("settings", DIGITAL)
def test_refresh_is_digital_gossip(settings):
    """A refresh in every round gives the same losses and parameters, with one more acknowledgement."""
    analog = Analog(payload="differences", refresh_rounds=1)
    pasts = [
        live_together(
            Ether(4), experiment_of(Radio(kind=scheme, analog=analog, **DIGITAL[settings])), UNEVEN, 4
        )
        for scheme in ("analog", "digital")
    ]
    num_packets = frame_layout(experiment_of(Radio()), NUM_VALUES).num_packets
    answer_s, lost = (8 * HEADER_BYTES + num_packets) / BANDWIDTH_HZ, 0
    for device, past in pasts[0].items():
        for x, y in zip(past.x, pasts[1][device].x, strict=True):
            assert np.array_equal(x, y)
        for round_, (reports, digital) in enumerate(zip(past.links, pasts[1][device].links, strict=True)):
            assert past.air_s[round_] >= pasts[1][device].air_s[round_] + answer_s
            for other, report in reports.items():
                assert report.packets_lost == digital[other].packets_lost
                assert report.packets_resent == digital[other].packets_resent
                sent_s, received_s = (
                    report.tx_air_s - digital[other].tx_air_s,
                    report.rx_air_s - digital[other].rx_air_s,
                )
                assert (sent_s, received_s) == pytest.approx((answer_s / len(reports), answer_s))
                assert report.tx_j == pytest.approx(POWER_W * report.tx_air_s)
                lost += report.packets_lost
    assert lost


def test_refresh_replaces_copies():
    """Noise of earlier rounds has no effect after a refresh."""
    radio = radio_of(payload="differences", refresh_rounds=4, gain_error_variance=0.1)
    experiment, ether = experiment_of(radio), Ether(4)
    ports = [Port(ether, number) for number in range(4)]

    def program(device):
        past = []
        for round_ in range(9):
            xhat, arrived = device.exchange(round_)
            past.append((device.x.numpy().copy(), arrived.s.numpy().copy(), arrived.m.copy()))
            arrived.mix_(device.x, xhat)
        return past

    pasts = play(experiment, UNEVEN, program, ports=ports, ether=ether)
    for i in range(4):
        for round_ in range(9):
            x, s, m = pasts[i][round_]
            held = sum(UNEVEN[i, j] * pasts[j][round_][0].astype(float) for j in neighbours_of(UNEVEN, i))
            assert (np.abs(s - held).max() < 1e-5) == (round_ in (3, 7))
            np.testing.assert_allclose(m, 1 - UNEVEN[i, i], rtol=1e-6)
            if round_ in (4, 8):  # the change since the refresh, for all neighbours
                for sent in values_sent(ports[i], round_).values():
                    assert np.array_equal(sent, x - pasts[i][round_ - 1][0])


@PARTS
def test_refresh_with_losses(superposition):
    """Both ends keep the same copies. Bursts affect the packets of a refresh, but not analog signals."""
    radio = Radio(
        kind="analog",
        fading="rayleigh",
        burst_packets=2,
        burst_share=0.1,
        analog=Analog(
            superposition=superposition, payload="differences", refresh_rounds=3, gain_threshold=0.6
        ),
    )
    experiment, num_rounds = experiment_of(radio), 8
    central = Central(experiment, UNEVEN)
    pasts = live_together(Ether(4), experiment, UNEVEN, num_rounds, snr_db=loud)
    for round_, xs in enumerate(central.lives(num_rounds)):
        for device, past in pasts.items():
            np.testing.assert_allclose(past.x[round_], xs[device], rtol=0, atol=3e-5)
    whole = [
        np.all([central.refreshed(2, j, i) for j in neighbours_of(UNEVEN, i)], axis=0).mean()
        for i in range(4)
    ]
    assert 0 < min(whole) < max(whole) < 1  # some packets were replaced, some not


@PARTS
@pytest.mark.parametrize("bad", [np.nan, np.inf, 1e30])
@pytest.mark.parametrize("payload", ["models", "differences"])
def test_diverged_neighbour(superposition, bad, payload):
    """Blocks whose energy is not finite in float32 are not mixed."""
    radio = radio_of(superposition=superposition, payload=payload, refresh_rounds=0, coherence_packets=2)
    experiment = experiment_of(radio)
    central = Central(experiment, UNEVEN)
    xs = [learned(device, 0) for device in range(4)]
    xs[1][40] = bad
    block = 1  # of 32 numbers

    def program(device):
        _, after = mix(device, 0, x=xs[device.number])
        return after, device.radio.tally().link_reports()

    for i, (after, reports) in play(experiment, UNEVEN, program).items():
        if i == 1:
            continue
        expected = xs[i].astype(np.float64)
        for j in neighbours_of(UNEVEN, i):
            silent = np.repeat(np.arange(central.num_blocks) == block, central.sizes) & (j == 1)
            copy = np.where(silent, 0 if payload == "differences" else xs[i], xs[j].astype(np.float64))
            expected += UNEVEN[i, j] * (copy - xs[i])
            assert (reports[j].packets_lost, reports[j].packets_not_finite) == (0, 2 if j == 1 else 0)
        np.testing.assert_allclose(after, expected, atol=1e-5)


def test_refresh_omits_non_finite_packets():
    experiment = experiment_of(radio_of(payload="differences", refresh_rounds=1), devices=3)
    layout = frame_layout(experiment, NUM_VALUES)
    xs = [learned(device, 0) for device in range(3)]
    xs[1][40] = np.inf

    def program(device):
        _, after = mix(device, 0, x=xs[device.number])
        return after, device.radio.tally().link_reports()

    x, reports = play(experiment, complete(3), program)[0]
    bad = layout.values(40 // layout.values_per_packet)
    expected = np.mean(xs, axis=0)
    expected[bad] = xs[0][bad] + (xs[2][bad] - xs[0][bad]) / 3
    np.testing.assert_allclose(x, expected, atol=1e-5)
    assert {device: report.packets_not_finite for device, report in reports.items()} == {1: 1, 2: 0}


@pytest.mark.parametrize("lost", [Kind.PARAMETERS, Kind.ACK])
def test_lost_refresh_keeps_copies(lost):
    """The refresh or its acknowledgement is lost; the next differences correct the copies."""
    radio = radio_of(payload="differences", refresh_rounds=2)
    experiment, ether = experiment_of(radio, devices=3), Ether(3)

    def lets_through(device, header):
        return not (device == 0 and header.round == 1 and header.kind is lost)

    ports = [Port(ether, 0), Faulty(ether, 1, lets_through), Port(ether, 2)]
    pasts = play(experiment, complete(3), lambda device: device.live(range(4)), ports=ports, ether=ether)
    assert [reports[1].missing for reports in pasts[0].links] == ["", "wall", "", ""]
    for round_ in (2, 3):
        met = [past.x[round_ - 1] + learned(device, round_) for device, past in pasts.items()]
        for past in pasts.values():
            np.testing.assert_allclose(past.x[round_], np.mean(met, axis=0), atol=1e-5)


@pytest.mark.release
def test_consensus_error_with_refreshes():
    """The ring of ten at 10 dB in docs/radio.md, which only mixes. Without refreshes the error stalls."""
    courses = {name: run(name, 100) for name in CASES}
    models, damped, unrefreshed, every_20, every_5 = courses.values()
    assert 0.8 < models.error[0] < 1.0  # ten normal numbers about their mean: 0.9
    assert len({course.error[0] for course in courses.values()}) == 1
    assert models.error[50] < 1.2 * models.error[100]  # it stalls
    assert damped.error[100] < models.error[100] / 3
    assert unrefreshed.error[100] > max(0.1, 50 * models.error[100])
    assert unrefreshed.drift[100] > 100 * models.drift[100]
    for course, refresh_rounds in ((every_20, 20), (every_5, 5)):
        assert course.error[100] < 1e-6 * course.error[0]
        assert course.error[100] < 1e-3 * course.error[60]
        assert course.drift[100] == pytest.approx(course.drift[refresh_rounds], rel=0.05)  # then constant
    assert every_5.error[100] < 1e-3 * every_20.error[100]
    assert every_5.drift[100] < every_20.drift[100] / 10
    assert models.drift[100] > 1.5 * models.drift[50]
    assert every_5.air_s > every_20.air_s > models.air_s == unrefreshed.air_s  # refreshes take airtime
