"""The power of each device's signal at every other device, whether or not they are neighbours.

It is a pure function of the round, with the positions, shadowing and fades that `LinkChannel` gives a link.
"""

from collections.abc import Sequence
from functools import cache, lru_cache
from itertools import combinations, permutations
from math import dist, inf, isinf, sqrt
from typing import NamedTuple

import numpy as np

from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import Radio
from protocol.link.access.medium_access import Access
from protocol.link.access.receivers import Sensitivity
from protocol.link.channel import planned_round_s
from protocol.radio.custom_path_loss import LinkInRound, link_arguments
from protocol.radio.fading import ClarkeFading
from protocol.radio.hardware import fleet
from protocol.radio.link_budget import mean_snr_db, shadowing_db
from protocol.radio.modulation import coded_bit_error_probability
from protocol.radio.packet_errors import PacketErrorTable, packet_loss
from protocol.radio.replay import Replay
from protocol.random_streams import Purpose, link_stream
from protocol.theory.fading_distributions import gains_of
from protocol.topology.places import Places, mean_snrs_vary

_STEP_DB = 0.05
_GRID_DB = np.arange(-800, 1400, dtype=np.float64) * _STEP_DB
_THRESHOLDS_DB = {"ofdm": (12.0, 12.0, 4.0), "oqpsk": (10.4, -5.0, -5.0)}
"""Sensing, detection and capture as in ns-3. Wi-Fi senses and detects from -82 dBm, over noise of -94 dBm.
IEEE 802.15.4 senses energy from 10 dB above its sensitivity, which is at an SNR of 0.4 dB."""
_HOPELESS_BER = 0.08
"""Other radios detect a signal up to this bit-error rate, which IEEE 802.15.4 has at its threshold."""


class Measurements(NamedTuple):
    """What does not follow from the settings."""

    replay: Replay | None
    snr_matrix_db: tuple[tuple[float | None, ...], ...]
    tables: tuple[PacketErrorTable, ...]


class ReceivedPower:
    """The SNRs between all devices of a run, and the sensitivity of their receivers."""

    def __init__(self, experiment: Experiment, access: Access, packet_bits: int, given: Measurements) -> None:
        radio, seed = experiment.radio, experiment.seed
        self._experiment, self._access, self._matrix_db = experiment, access, given.snr_matrix_db
        self._places = Places(experiment, given.replay)
        self._tx_dbm = [own.tx_power_dbm for own in fleet(experiment)]
        self._shadowing_db = cache(lambda pair: shadowing_db(radio, seed=seed, pair=pair))
        self._waves, self._means = cache(self._draw_waves), lru_cache(1)(self.mean_snrs)
        self.sensitivity = _sensitivity(radio, access, packet_bits, given.tables)
        self._fades = radio.fade.kind != "none" and not (radio.coherence_packets and radio.doppler_hz)
        self.is_exact = (
            (self._fades or radio.fade.kind == "none")
            and (radio.rate, radio.bad_packets, radio.burst_packets) == ("fixed", "erase", 0)
            and not experiment.has_decisions
        )
        """Whether `snrs` and `sensitivity` alone decide which packets noise destroys."""

    def mean_snrs(self, round_: int, devices: Sequence[int]) -> Floats:
        """Return the linear SNRs without fading among some devices, by sender and receiver."""
        radio = self._experiment.radio
        snrs_db = np.full((len(devices),) * 2, radio.snr_db)
        if radio.snr == "matrix":
            snrs_db[:] = [[self._matrix_db[a][b] for b in devices] for a in devices]
        elif radio.snr == "geometry":
            points_m = self._places.points_m(round_)
            gains_db = snrs_at_0_dbm_db(
                self._experiment, round_, points_m, devices, self._access.bandwidth_hz
            )
            if radio.shadowing_std_db:
                shadowing = np.array([self._shadowing_db(pair) for pair in combinations(devices, 2)])
                gains_db -= _symmetric(shadowing, len(devices))
            snrs_db = gains_db + [[self._tx_dbm[a]] for a in devices]
        np.fill_diagonal(snrs_db, -inf)
        snrs: Floats = 10 ** (snrs_db / 10)
        return np.nan_to_num(snrs)

    def snrs(self, round_: int, devices: tuple[int, ...]) -> Floats:
        """Return the same with the fades of a round; fades that are shorter than a round are left out."""
        experiment, radio = self._experiment, self._experiment.radio
        means = self._means(round_ if mean_snrs_vary(experiment) else 0, devices)
        if not self._fades:
            return means
        block, pairs = round_ // radio.coherence_rounds, combinations(devices, 2)
        if isinf(radio.doppler_hz):
            streams = (link_stream(experiment.seed, Purpose.FADING, a, b, round_=block) for a, b in pairs)
            normals = np.concatenate([rng.standard_normal(2) for rng in streams])
            gains = gains_of(radio.fade, normals.view(np.complex128) / sqrt(2))
        else:
            gains = gains_of(radio.fade, np.array([self._waves(pair).scatter(block) for pair in pairs]))
        return means * _symmetric(gains, len(devices))

    def _draw_waves(self, pair: tuple[int, int]) -> ClarkeFading:
        radio, rng = self._experiment.radio, link_stream(self._experiment.seed, Purpose.FADING, *pair)
        round_s = radio.coherence_rounds * planned_round_s(self._experiment, self._access)
        return ClarkeFading(radio.fade, rng, doppler_hz=radio.doppler_hz, round_s=round_s, block_s=0.0)


received_power = lru_cache(maxsize=2)(ReceivedPower)
"""Returns the same object to all devices of a process, so that they share their simulated contentions."""


def snrs_at_0_dbm_db(
    experiment: Experiment, round_: int, points_m: Floats, devices: Sequence[int], band_hz: float
) -> Floats:
    """Return the mean SNRs among some devices by sender and receiver, at 0 dBm and without shadowing."""
    radio = experiment.radio
    if not link_arguments(radio):
        pairs = combinations(points_m[list(devices)].tolist(), 2)
        of_pairs = [mean_snr_db(dist(a, b), radio, band_hz, tx_power_dbm=0.0) for a, b in pairs]
        return _symmetric(np.array(of_pairs), len(devices))
    snrs_db = np.zeros((len(devices),) * 2)
    for (row, sender), (column, receiver) in permutations(enumerate(devices), 2):
        link = LinkInRound.of(experiment, round_, sender, receiver, points_m)
        snrs_db[row, column] = mean_snr_db(link.distance_m, radio, band_hz, tx_power_dbm=0.0, link=link)
    return snrs_db


def _symmetric(of_pairs: Floats, size: int) -> Floats:
    upper = np.zeros((size, size))
    upper[np.triu_indices(size, 1)] = of_pairs
    return upper + upper.T


def _sensitivity(radio: Radio, access: Access, bits: int, tables: Sequence[PacketErrorTable]) -> Sensitivity:
    modulation, sinrs, keys = access.modulations[0], 10 ** (_GRID_DB / 10), radio.contention
    ber = coded_bit_error_probability(radio, modulation, sinrs)
    hazards, is_hopeless = -bits * np.log1p(-ber), ber > _HOPELESS_BER
    if table := next((one for one in tables if one.modulation == modulation), None):
        loss = packet_loss(table, _GRID_DB)
        hazards, is_hopeless = -np.log(np.maximum(1 - loss, 1e-300)), loss > 0.999
    # A preamble is robust, whatever the modulation of the packet.
    lowest_db = float(_GRID_DB[~is_hopeless].min(initial=_THRESHOLDS_DB["ofdm"][2]))
    usual_db = _THRESHOLDS_DB.get(radio.phy.kind, (lowest_db,) * 3)
    given_db = keys.sensing_snr_db, keys.detection_snr_db, keys.capture_db
    sensing, detection, capture = (
        10 ** ((usual if given == "auto" else given) / 10)
        for given, usual in zip(given_db, usual_db, strict=True)
    )
    return Sensitivity(sensing, detection, capture, sinrs[:-1] * 10 ** (_STEP_DB / 20), hazards)
