"""What the summary names as the cause of a slow or a bad run."""

import pytest

from coordinator.results.history.history import history
from coordinator.results.log.events import Died, Ended
from coordinator.results.summary.notebook import as_text
from coordinator.results.summary.summary import summarise
from coordinator.results.summary.table import summary_parts
from protocol.experiment.experiment import Experiment
from protocol.radio.analog_values import ACTIVE_NMSE, NMSE
from protocol.wire.class_counts import ClassReport
from tests.support.logs import STARTED
from tests.support.pages import rounds_of
from tests.support.waiting import BUILT_IN, waiting_log

EVEN = [1.0] * 4
GUESSING = {"accuracy": 0.1, "classes": ClassReport(majority_accuracy=0.2)}


def stragglers(train, settings, *, at_sites=False, **options):
    experiment, events = waiting_log(train, BUILT_IN | settings, at_sites=at_sites, **options)
    return summarise(history(events), experiment, [], "here").stragglers


@pytest.mark.parametrize(
    ("cpu_hz", "slow"),
    [
        ([1e9] * 4, ()),
        ([1e9, 1e9, 2e8, 1e9], (2,)),
        ([5e8, 1e9, 2e8, 1e9], (0, 2)),
        ([2e9, 1e9, 1e9, 1e9], ()),
    ],
)
def test_slow_processors(cpu_hz, slow):
    found = stragglers(EVEN, {"device": {"cpu_hz": cpu_hz}})
    assert (found.devices, found.simulated) == (slow, slow)


@pytest.mark.parametrize(
    ("train", "slow"),
    [([1.0, 1.2, 0.9, 1.1], ()), ([1.0, 5.0, 1.0, 4.0], (1, 3)), ([0.01, 0.05, 0.01, 0.01], ())],
)
def test_slow_hosts(train, slow):
    found = stragglers(train, {})
    assert (found.devices, found.simulated) == (slow, ())


@pytest.mark.parametrize(("train", "slow"), [([1.0, 6.0, 1.0, 1.0], (1,)), ([1.0, 1.6, 1.0, 1.0], ())])
def test_slow_device_among_those_that_take_turns(train, slow):
    """Containers also have equal process ids."""
    assert stragglers(train, {}, pids=dict.fromkeys(range(4), 7), link_s=3.0).devices == slow


def test_one_slow_round_of_a_device_that_mostly_rests_makes_no_straggler():
    def train(round_):
        return [1.0, 3.0 * (round_ == 0), 1.0, 1.0]

    def steps(round_):
        return [10, 10 * (round_ == 0), 10, 10]

    assert stragglers(train, {}, steps=steps, link_s=1.0).devices == ()


def test_device_that_stood_in_for_larger_clients_is_no_straggler():
    settings = {"aggregation": {"kind": "server"}, "data": {"clients": 40}, "training": {"local_epochs": 1}}
    assert stragglers([1.0, 5.0, 1.0, 1.0], settings, steps=[2, 10, 2, 2]).devices == ()


def test_every_device_with_an_injected_delay_is_named():
    faults = [
        {"kind": kind, "devices": devices, "round": 0} for kind, devices in (("slow", [0, 2]), ("mute", [1]))
    ]
    of_device = {0: (0,), 1: (1,), 2: (0,)}
    events = [STARTED] + [
        event.model_copy(update={"faults": of_device[event.device]}) if event.kind == "report" else event
        for event in rounds_of([0])
    ]
    summary = summarise(history(events), Experiment(devices=3, fault=faults), [], "here")
    assert summary.stragglers.devices == (0, 2)
    assert "devices 0, 2" in as_text(summary_parts(summary)).partition("stragglers")[2]


@pytest.mark.parametrize(
    ("link_s", "slow", "said"), [(0, (1,), "set training.local_wall_s = 1,"), (20, (), "for the links")]
)
def test_sites_get_the_findings_of_their_waiting(link_s, slow, said):
    found = stragglers([1.0, 5.0, 1.0], {}, at_sites=True, link_s=link_s)
    assert (found.devices, said in found.findings[-1]) == (slow, True)


@pytest.mark.parametrize(
    ("nmse", "active", "num_of_noise"), [(3.4, 3.7, 2), (0.3, 0.3, 1), (0.3, 0.001, 0), (0.001, 0.001, 0)]
)
def test_aggregation_error_is_named_instead_of_the_learning_rate(nmse, active, num_of_noise):
    events = [STARTED, *rounds_of([0], analog_values={NMSE: nmse, ACTIVE_NMSE: active}, **GUESSING)]
    warnings = summarise(history(events), Experiment(devices=3), [], "here").warnings
    assert sum("aggregation error" in line and f"NMSE {nmse}" in line for line in warnings) == num_of_noise
    assert any("learning rate" in line for line in warnings) == (num_of_noise == 0)


@pytest.mark.parametrize(("snr", "key"), [("geometry", "radio.tx_power_dbm"), ("given", "radio.snr_db")])
def test_remedy_for_aggregation_error_follows_the_source_of_the_snr(snr, key):
    events = [STARTED, *rounds_of([0], analog_values={NMSE: 3.4}, **GUESSING)]
    experiment = Experiment(devices=3, radio={"kind": "analog", "snr": snr})
    warnings = summarise(history(events), experiment, [], "here").warnings
    assert [line.rpartition("; ")[2] for line in warnings if "NMSE" in line] == [f"raise {key}"] * 2


@pytest.mark.parametrize(
    ("failure", "reason"),
    [("KeyError; see logs", "KeyError; see logs"), ("", "device 1: killed; see the logs of the devices")],
)
def test_failed_run_is_invalid_and_gets_no_advice_on_training(failure, reason):
    events = [
        STARTED,
        *rounds_of([0], **GUESSING),
        Died(device=1, rounds=1, reason="killed", wall_s=1),
        Ended(how="failed", rounds=(1, 1, 1), wall_s=1, failure=failure),
    ]
    summary = summarise(history(events), Experiment(devices=3), [], "here")
    assert (summary.valid, summary.invalid_reason) == (False, f"the run failed: {reason}")
    assert not any("train longer" in line for line in summary.warnings)
