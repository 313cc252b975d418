"""The contracts of a custom path loss, digital channel and analog transceiver."""

from collections.abc import Mapping
from itertools import permutations, product
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import torch
from numpy.typing import ArrayLike

from node.host.checkpoint import read_checkpoint, write_checkpoint
from node.radio.custom_channel import CustomChannel
from node.radio.superposition import TensorSum
from node.radio.transceivers import Transceiver, transceiver_of
from protocol.arrays import Floats
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import Radio
from protocol.link.channel_state import ChannelState
from protocol.radio.custom_path_loss import LinkInRound, is_repeatable, link_arguments
from protocol.radio.link_budget import path_loss_db
from protocol.radio.transceiver import Sender, Slot

NUM_ROUNDS = 3
STRONG_SNR = 1e8
WEAK_SNR = 10.0
NOT_REPEATED = "the same arguments give different results; keep no state{}, and draw only from {}"


def check_losses(radio: Radio, num_devices: int, seed: int) -> None:
    """Raise AssertionError or BadInput if a path loss breaks the contract."""
    calls: list[tuple[float, LinkInRound | None]]
    if link_arguments(radio):
        ways = product(range(NUM_ROUNDS), permutations(range(num_devices), 2))
        links = [LinkInRound(seed, round_, *way, _points_m(num_devices, seed)) for round_, way in ways]
        calls = [(link.distance_m, link) for link in links]
    else:
        calls = [(distance_m, None) for distance_m in np.geomspace(1, 1000, 50).tolist()]
    assert is_repeatable(radio, calls), NOT_REPEATED.format("", "the parameters rng and seed")
    if not link_arguments(radio):  # a table of links need not depend on the distance
        near_db = path_loss_db(1.0, radio)
        far_db = path_loss_db(1000.0, radio)
        assert far_db > near_db, f"{near_db:g} dB at 1 m, but {far_db:g} dB at 1 km"


def check_qualities(experiment: Experiment, values: Mapping[str, ArrayLike]) -> None:
    """Raise AssertionError or BadInput if a digital channel breaks the contract."""

    def tables(channel: CustomChannel, rounds: range) -> Floats:
        return np.stack([channel(_channel_state(experiment, k, values, channel.memory)) for k in rounds])

    first = CustomChannel(experiment)
    resumed = CustomChannel(experiment)
    tables(first, range(4))
    with TemporaryDirectory() as folder:
        write_checkpoint(Path(folder) / "state", first.state_dict())
        resumed.load_state_dict(read_checkpoint(Path(folder) / "state", torch.device("cpu")))
    later = range(4, 13)
    assert np.array_equal(tables(first, later), tables(resumed, later), equal_nan=True), NOT_REPEATED.format(
        " outside state.memory", "state.rng"
    )


def _channel_state(
    experiment: Experiment, round_: int, values: Mapping[str, ArrayLike], memory: dict[object, object]
) -> ChannelState:
    """Return a round with Rayleigh fading. In turn, all devices send, all but one, two, and none."""
    size = experiment.devices
    points_m = _points_m(size, experiment.seed)
    rng = np.random.default_rng([experiment.seed, round_])
    pairs = ~np.eye(size, dtype=np.bool_)
    if experiment.aggregation.kind == "server":
        pairs[1:, 1:] = False
    takes_part = np.arange(size) < (size, size - 1, 2, 0)[round_ % 4]
    links = pairs & takes_part & takes_part[:, None]
    links.flags.writeable = False
    fades = np.triu(rng.exponential(size=(size, size)))
    gains = 1e-10 * pairs * (fades + fades.T)
    return ChannelState(
        experiment=experiment,
        round=round_,
        links=links,
        tx_power_w=rng.uniform(0.001, 0.01, size) * links.any(axis=1),
        bandwidth_hz=np.full(size, experiment.radio.bandwidth_hz),
        slots=np.zeros(size, dtype=np.intp),
        values={name: np.full(size, each, dtype=np.float64) for name, each in values.items()},
        points_m=points_m,
        memory=memory,
        _find_gains=gains.copy,
    )


def check_sums(radio: Radio, num_devices: int, seed: int, *, server: bool, max_error: float) -> None:
    """Raise AssertionError or BadInput if a transceiver breaks the contract."""
    transceiver = transceiver_of(radio)
    points_m = _points_m(num_devices, seed)

    def energies(snr: float) -> Floats:
        found = np.zeros(2)
        memory: dict[object, object] = {}
        for round_, num_senders, num_values in product(range(NUM_ROUNDS), (1, num_devices - 1), (256, 101)):
            rng = np.random.default_rng([seed, round_, num_senders, num_values])
            slot = Slot(radio.analog, seed, round_, 0, rng, points_m.copy, memory, {})
            signals = rng.standard_normal((num_senders, num_values))
            weights = np.ones(num_senders) if server else rng.uniform(0.1, 0.3, num_senders)
            found += _receive(transceiver, slot, signals, weights, snr)
        return found

    error, total = energies(STRONG_SNR)
    weak = energies(WEAK_SNR)
    assert total, "all senders stay silent, even at a mean SNR of 80 dB"
    assert np.array_equal(weak, energies(WEAK_SNR)), NOT_REPEATED.format(
        " outside block.memory", "block.rng and block.seed"
    )
    assert error <= max_error * total, (
        f"at a mean SNR of 80 dB, the estimate has a relative squared error of {error / total:.3g}; add "
        "block.weights @ block.signals over the senders that transmit, pass server=True if it is only for a "
        "server, or raise max_error for a biased scheme"
    )
    assert not weak[1] or weak[0] > 1e-10 * weak[1], (
        "the estimate is exact at 10 dB; add the receiver's noise"
    )


def _receive(
    transceiver: Transceiver, slot: Slot, signals: Floats, weights: Floats, snr: float
) -> tuple[float, float]:
    """Return the squared norms of the error and of the exact sum, for one block with Rayleigh fading."""
    senders = []
    for k, (signal, weight) in enumerate(zip(signals, weights.tolist(), strict=True)):
        fades = slot.rng.normal(scale=0.5**0.5, size=2).view(np.complex128)
        gains = (np.abs(fades) ** 2).tolist()
        senders.append(Sender(k + 1, weight, weight, snr, [signal @ signal], gains, [0j], fades.copy))
    vectors = TensorSum(torch.zeros(signals.shape[1]), list(torch.from_numpy(signals).float()))
    shares = transceiver(slot, 0, senders, vectors)
    exact = np.where(np.isnan(shares), 0, weights) @ signals
    return float(np.square(vectors.heard.numpy() - exact).sum()), float(exact @ exact)


def _points_m(num_devices: int, seed: int) -> Floats:
    if num_devices < 2:
        raise BadInput(f"num_devices = {num_devices}: a link needs at least 2 devices")
    return np.random.default_rng(seed).uniform(0, (100, 100, 10), (num_devices, 3))
