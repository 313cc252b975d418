"""The aggregation error against closed forms, and the state and logged values of transceivers."""

import numpy as np
import pytest
import torch

from coordinator.results.history import frames
from coordinator.results.history.history import History
from coordinator.results.log.totals import DeviceTotals
from hearsay import testing
from node.radio import analog_log
from node.radio.analog_log import AnalogLog, Term
from protocol.errors import BadInput
from tests.support.builders import make_report
from tests.support.logs import STARTED
from tests.support.rehearsal import rehearse
from tests.support.server_runs import losses, quadratic

ANALOG = {"kind": "analog", "snr": "given", "snr_db": 10.0, "fading": "none"}
PARTS = """
import numpy as np

def counting(block, calls):
    calls.append(0)
    block.add_signals(block.weights)
    block.add_noise(len(calls) / block.mean_snr.min())
    block.log(calls=len(calls))
    return np.ones(len(block.senders))

def in_memory(block): return counting(block, block.memory.setdefault("calls", []))
def logs(block, name, value): block.log(**{name: value})
"""


@pytest.fixture
def with_part(tmp_path):
    """Return a function that gives an experiment with one of the transceivers."""
    (tmp_path / "parts.py").write_text(PARTS)

    def experiment(function, **options):
        radio = ANALOG | {"transceiver": f"{tmp_path}/parts.py:{function}", "options": options}
        return quadratic(rounds=4, radio=radio)

    return experiment


@pytest.mark.parametrize("snr_db", [0.0, 20.0])
@pytest.mark.parametrize(("superposition", "combine"), [("over_the_air", np.max), ("orthogonal", np.sum)])
def test_error_of_a_server_equals_the_closed_form(snr_db, superposition, combine):
    """The noise has the energy ||s||^2 / SNR, of the largest signal or of each one."""
    num_values = 20_000
    experiment = quadratic(
        rounds=1,
        data={"num_features": num_values},
        training={"local_steps": 1},
        radio=ANALOG | {"snr_db": snr_db, "analog": {"superposition": superposition}},
    )
    updates = np.array([0.1 * (a * b).mean(axis=0) for a, b in losses(experiment)[1:]])
    noise = combine(np.square(updates).sum(axis=1)) / 10 ** (snr_db / 10)
    reports = rehearse(experiment).reports
    values = reports[0][0].analog_values
    tolerance = 4 * np.sqrt(2 / num_values)  # four standard deviations of a chi-squared variable
    assert values["aggregation_mse"] == pytest.approx(noise / num_values, rel=tolerance)
    assert values["aggregation_nmse"] == pytest.approx(noise / np.square(updates.sum(0)).sum(), rel=tolerance)
    assert not reports[1][0].analog_values


def test_error_of_two_gossip_steps_equals_the_closed_form():
    """On a complete graph the second step sends the mean. A round pools the errors and sums of both."""
    num_values = 20_000
    experiment = quadratic(
        rounds=1,
        data={"num_features": num_values},
        training={"local_steps": 1},
        graph={"kind": "complete"},
        aggregation={"kind": "gossip", "gossip_steps": 2, "correction": "none"},
        radio=ANALOG | {"snr_db": 40.0},
    )
    models = np.array([0.1 * (a * b).mean(axis=0) for a, b in losses(experiment)])
    steps = [models[1:] / 4, np.tile(models.mean(axis=0) / 4, (3, 1))]
    noise = sum(np.square(signals).sum(axis=1).max() for signals in steps) / 1e4
    exact = sum(np.square(signals.sum(axis=0)).sum() for signals in steps)
    values = rehearse(experiment).reports[0][0].analog_values
    tolerance = 4 * np.sqrt(2 / num_values)
    assert values["aggregation_mse"] == pytest.approx(noise / (2 * num_values), rel=tolerance)
    assert values["aggregation_nmse"] == pytest.approx(noise / exact, rel=tolerance)


def test_silent_senders_count_only_against_all_senders():
    radio = ANALOG | {"snr_db": 100.0, "fading": "rayleigh", "analog": {"gain_threshold": 0.5}}
    run = rehearse(quadratic(aggregation={"kind": "gossip"}, radio=radio))
    reports = [report for own in run.reports.values() for report in own]
    has_silent = [any(link.packets_lost for link in report.links.values()) for report in reports]
    assert 0 < sum(has_silent) < len(reports)
    assert [report.analog_values["aggregation_nmse"] > 1e-3 for report in reports] == has_silent
    assert max(report.analog_values.get("aggregation_nmse_active", 0) for report in reports) < 1e-8


def test_sums_of_a_round_are_pooled_over_blocks_and_tiles(monkeypatch):
    monkeypatch.setattr(analog_log, "_TILE", 3)
    terms = [
        Term(torch.ones(5), 2.0, np.array([True, True, True])),
        Term(torch.ones(5), 1.0, np.array([True, False, True])),
    ]
    log = AnalogLog()
    log.compare(torch.tensor([3.0, 3, 2, 2, 4]), terms, block_values=2)
    log.compare(torch.tensor([3.0, 3, 2, 2, 3]), terms, block_values=2)
    expected = {"aggregation_mse": 5 / 10, "aggregation_nmse": 5 / 90, "aggregation_nmse_active": 1 / 70}
    assert log.values() == pytest.approx(expected)


def test_a_round_reports_the_mean_of_logged_values():
    log = AnalogLog()
    log.logged["queue"] += [1.0, 2.0, 6.0]
    assert log.values() == {"queue": 3.0}


def test_tables_and_totals_have_the_values():
    values = [{"aggregation_mse": 1.0, "loss": 5.0}, {"aggregation_mse": 3.0, "queue": 7.0}]
    reports = [make_report(0, round_, analog_values=one) for round_, one in enumerate(values)]
    run = History([STARTED, *reports, make_report(1, 0)])
    assert run.mean_error("aggregation_mse") == 2
    found = frames.rounds(run)[["aggregation_mse", "transceiver_loss", "queue"]]
    np.testing.assert_equal(found.to_numpy(), [[1, 5, np.nan], [3, np.nan, 7], [np.nan] * 3])
    thinned = DeviceTotals()
    thinned.extend(run.devices[0])
    assert thinned.analog["aggregation_mse"].mean == 2


def test_memory_survives_a_resume(with_part):
    experiment = with_part("in_memory")
    whole = rehearse(experiment, checkpoint_every=2)
    assert [report.analog_values["calls"] for report in whole.reports[0]] == [1, 2, 3, 4]
    assert not any(report.warnings for report in whole.reports[0])
    np.testing.assert_equal(rehearse(experiment, resumes=(whole, 2)).parameters, whole.parameters)
    testing.check_transceiver(experiment.radio.transceiver)


@pytest.mark.parametrize(
    ("name", "value", "error"), [("queue", "long", "a str as queue"), ("aggregation_mse", 1, "the name")]
)
def test_unusable_logged_values(with_part, name, value, error):
    with pytest.raises(BadInput, match=f"block.log got {error}"):
        rehearse(with_part("logs", name=name, value=value))
