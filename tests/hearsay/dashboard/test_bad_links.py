"""False alarms and detections of the test for bad links, by Monte Carlo."""

import numpy as np
import pytest

from hearsay.dashboard.bad_links import SIGNIFICANCE, find_bad_links
from protocol.experiment.sections.radio import Radio
from protocol.radio.fading import ClarkeFading
from protocol.radio.link_budget import mean_packet_loss, packet_loss_probability
from tests.support.builders import make_link, make_report
from tests.support.logs import STARTED
from tests.support.pages import shown, write_run

RUNS, ROUNDS, PACKETS, BITS = 100, 30, 80, 8192
SNRS_DB = np.linspace(20, 32, 20)
"""Links that lose from 12 % to 1 % with Rayleigh fading."""
PLANNED = np.array([[mean_packet_loss(Radio(), snr_db, BITS)] * 2 for snr_db in SNRS_DB])


def judge(radio, loss, *, missing=None, planned=PLANNED):
    missing = np.zeros_like(loss) if missing is None else missing
    rounds = np.full(len(loss), ROUNDS)
    return find_bad_links(radio, loss=loss, missing=missing, planned=planned, rounds=rounds, air_s=ROUNDS)


def simulate(radio, snrs_db):
    """Return the verdicts of runs with one fade and one second per round, shape (RUNS, links)."""
    rng, shape = np.random.default_rng(1), (RUNS, len(snrs_db), ROUNDS)
    if np.isfinite(radio.doppler_hz):  # parts of one process, far apart
        fading = ClarkeFading(radio.fade, rng, doppler_hz=radio.doppler_hz, round_s=1, block_s=1)
        starts = 1024 * np.arange(RUNS * len(snrs_db))
        gains = fading.gains(0, np.add.outer(starts, np.arange(ROUNDS)).ravel()).reshape(shape)
    else:
        gains = rng.exponential(size=shape)[..., np.arange(ROUNDS) // radio.coherence_rounds]
    fails = packet_loss_probability(radio, radio.modulation, gains * 10 ** (snrs_db[:, None] / 10), BITS)
    losses = rng.binomial(PACKETS, 1 - (1 - fails) ** 2).mean(axis=2) / PACKETS
    return np.array([judge(radio, loss) for loss in losses])


@pytest.mark.parametrize("settings", [{}, {"coherence_rounds": 10}, {"doppler_hz": 0.01}], ids=str)
def test_healthy_runs_rarely_have_a_bad_link(settings):
    assert simulate(Radio(**settings), SNRS_DB).any(axis=1).mean() <= SIGNIFICANCE


def test_link_that_is_15_db_weaker_than_planned_is_found():
    snrs_db = SNRS_DB - 15 * (np.arange(len(SNRS_DB)) == 10)
    assert simulate(Radio(), snrs_db)[:, 10].mean() >= 0.95


@pytest.mark.parametrize("settings", [{}, {"doppler_hz": 0}, {"access": "aloha"}], ids=str)
@pytest.mark.parametrize("predicted", [1, 0.9])
def test_link_that_loses_nearly_everything_is_bad_even_if_that_was_predicted(settings, predicted):
    is_bad = judge(Radio(**settings), np.array([1, 0.992, 0.9]), planned=np.full((3, 2), predicted))
    assert is_bad.tolist() == [True, True, False]


def test_more_links_need_more_evidence():
    def is_bad(num_links):
        loss = np.r_[0.25, np.zeros(num_links - 1)]
        return judge(Radio(), loss, planned=np.full((num_links, 2), 0.02))[0]

    assert is_bad(10)
    assert not is_bad(1000)


def test_collisions_of_all_links_make_none_bad():
    loss = np.r_[0.9, np.full(19, 0.4)]
    assert np.flatnonzero(judge(Radio(access="aloha"), loss)).tolist() == [0]
    assert judge(Radio(), loss).sum() > 10


def test_missing_frames_are_not_explained_by_fading():
    missing = np.r_[0.2, 1 / 60, np.zeros(18)]
    assert np.flatnonzero(judge(Radio(doppler_hz=0), np.zeros(20), missing=missing)).tolist() == [0]


@pytest.mark.parametrize(("rounds_in_use", "is_bad"), [(2, False), (10, True)])
def test_only_rounds_that_use_a_link_are_evidence(tmp_path, rounds_in_use, is_bad):
    lossy, idle = make_link(packets_lost=9), make_link(packets_sent=0, attempts=0)
    reports = [
        make_report(device, round_, links={1 - device: lossy if round_ < rounds_in_use else idle})
        for round_, device in np.ndindex(10, 2)
    ]
    write_run(tmp_path, [STARTED, *reports])
    assert shown(tmp_path)["links"]["is_bad"] == [is_bad]
