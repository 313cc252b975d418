"""Exchanges that overlap training, with the built-in trainer."""

import numpy as np
import pytest
import torch
from pydantic import ValidationError

import hearsay
from node.learning.model.flat_model import flatten
from node.rounds.averager import Averager
from protocol.experiment.sections.learning import Model
from protocol.experiment.workers import can_share_processes
from protocol.host.notes import warn
from tests.support.rehearsal import experiment_of, rehearse
from tests.support.scripts import all_warnings, with_batch_norm

IDEAL = {"kind": "ideal"}
DILOCO = {"kind": "tree", "correction": "outer"}
METHODS = {
    "exact diffusion over a lossy radio": {"aggregation": {}},
    "compressed gossip": {
        "aggregation": {"correction": "none"},
        "codec": {"kind": "rotated", "packet_bytes": 80},
        "radio": IDEAL,
    },
    "weighted FedAvg": {
        "aggregation": {"kind": "server"},
        "training": {"device_weights": "samples"},
        "data": {"partition": "dirichlet"},
    },
    "DiLoCo": {"aggregation": DILOCO, "radio": IDEAL},
    "SparseLoCo": {
        "aggregation": {"method": "sparseloco", "correction": "none"},
        "codec": {"kind": "sparse_signs", "packet_bytes": 1500},
        "graph": {"kind": "complete"},
        "radio": IDEAL,
    },
    "analog gossip": {"aggregation": {}, "radio": {"kind": "analog"}},
}


def overlapped(changes, steps=2):
    """Return the sections with four local steps, of which some overlap the exchange."""
    return changes | {
        "aggregation": changes.get("aggregation", {}) | {"overlap_steps": steps},
        "training": {"local_steps": 4} | changes.get("training", {}),
    }


def assert_same_bits(found, expected):
    assert found.parameters.keys() == expected.parameters.keys()
    for name, x in expected.parameters.items():
        np.testing.assert_array_equal(found.parameters[name], x, name)


@pytest.mark.parametrize("method", METHODS)
def test_bits_depend_on_neither_arrivals_nor_evaluations_nor_a_resume(method):
    changes = overlapped(METHODS[method]) | {"rounds": 4}
    changes["training"] |= {"evaluate_every": 1}
    experiment = experiment_of(**changes)
    whole = rehearse(experiment, checkpoint_every=1)
    changes["training"] |= {"evaluate_every": 0}
    assert_same_bits(rehearse(experiment_of(**changes), seed=1), whole)
    resumed = rehearse(experiment, resumes=(whole, 2))
    assert_same_bits(resumed, whole)
    for device, reports in resumed.reports.items():
        expected = whole.reports[device][2:]
        assert [(one.loss, one.cost, one.metrics) for one in reports] == [
            (one.loss, one.cost, one.metrics) for one in expected
        ]
        assert {one.local_steps for one in reports} == {4}


def test_evaluation_and_validation_are_of_the_result_of_the_exchange():
    changes = {"aggregation": DILOCO, "radio": IDEAL, "data": {"partition": "shards"}, "rounds": 3}
    changes["training"] = {"evaluate_every": 1}
    changes["validation"] = {"fraction": 0.2, "verdict": False}
    found = rehearse(experiment_of(**overlapped(changes)))
    blocking = rehearse(experiment_of(**overlapped(changes, 0)))
    for device, reports in found.reports.items():
        assert reports[0].metrics == blocking.reports[device][0].metrics
        assert reports[1].metrics != blocking.reports[device][1].metrics
        assert [one.metrics["test_loss"] for one in reports] == [
            one.metrics["test_loss"] for one in found.reports[0]
        ]


@pytest.mark.parametrize(("steps", "cycles"), [(1, 1e3), (4, 1e3), (4, 1e7)])
def test_simulated_clock_counts_overlapped_time_once(steps, cycles):
    changes = {"rounds": 5, "device": {"cycles_per_sample": cycles}, "radio": {"access": "parallel"}}
    blocking = rehearse(experiment_of(**overlapped(changes, 0)))
    found = rehearse(experiment_of(**overlapped(changes, steps)))
    compute_s = blocking.reports[0][0].cost.compute_air_s
    exchange_s = blocking.air_s(0) / 5 - compute_s
    hidden_s = min(exchange_s, compute_s * steps / 4)
    assert blocking.air_s(0) - found.air_s(0) == pytest.approx(4 * hidden_s, rel=1e-3)
    assert [one.cost.compute_j for one in found.reports[0]] == [
        one.cost.compute_j for one in blocking.reports[0]
    ]


def test_variances_stay_positive_where_a_difference_would_not():
    model = flatten(with_batch_norm(), Model())
    variance = model.module[1].running_var
    guess = model.x.clone()
    own = model.x.clone()
    with model.training_in(own):
        variance.copy_(torch.tensor([0.25, 0.25, 3, 3]))
        model.module[0].bias.detach().add_(2)
    assert torch.equal(model.x, guess)
    model.change_since_(guess, own)
    variance.fill_(0.5)  # the result of the exchange
    model.module[0].bias.detach().fill_(1)
    model.add_change_(guess)
    assert variance.tolist() == [0.125, 0.125, 2.5, 2.5]
    assert model.module[0].bias.tolist() == pytest.approx([3] * 4)


def test_warning_and_error_of_the_thread_reach_the_device(monkeypatch):
    usual = Averager.end_round
    experiment = experiment_of(**overlapped({"devices": 1, "radio": IDEAL}))

    def end_round(averager, round_, learned):
        if round_ == 0:
            act()
        return usual(averager, round_, learned)

    monkeypatch.setattr(Averager, "end_round", end_round)
    act = lambda: warn("from the thread")  # noqa: E731
    assert all_warnings(rehearse(experiment)) == ["from the thread"]
    act = lambda: 1 / 0  # noqa: E731
    with pytest.raises(ZeroDivisionError):
        rehearse(experiment)


@pytest.mark.parametrize(
    ("changes", "named"),
    [
        ({"training": {"local_wall_s": 1.0}}, "training.local_wall_s"),
        ({"transport": {"kind": "nccl"}}, "transport.kind = nccl"),
        ({"resources": {"devices_per_process": 2}}, "resources.devices_per_process"),
        ({"aggregation": {"kind": "server", "participation": 0.5}}, "aggregation.participation"),
        ({"aggregation": {"staleness_rounds": 1}}, "aggregation.staleness_rounds"),
        ({"training": {"local_steps": 1}}, "at most training.local_steps = 1"),
    ],
)
def test_other_combinations_are_refused_by_name(changes, named):
    with pytest.raises(ValidationError, match=r"aggregation\.overlap_steps = 2") as refusal:
        experiment_of(**overlapped(changes))
    assert named in str(refusal.value)


def test_each_device_gets_a_process_by_default():
    assert can_share_processes(experiment_of(**overlapped({}, 0)))
    assert not can_share_processes(experiment_of(**overlapped({})))


@pytest.mark.parametrize("kind", ["gossip", "tree", "server"])
def test_plan_predicts_the_hidden_time(kind):
    changes = {
        "aggregation": {"kind": kind},
        "device": {"cycles_per_sample": 1e4},
        "radio": {"snr_db": 30.0, "access": "parallel"},
    }
    saved_s = []
    for steps in (0, 2):
        experiment = experiment_of(**overlapped(changes, steps))
        saved_s.append((rehearse(experiment).air_s(0), hearsay.plan(experiment).run.air_s))
    (run_s, plan_s), (short_run_s, short_plan_s) = saved_s
    assert plan_s - short_plan_s == pytest.approx(run_s - short_run_s, rel=0.1)
    assert short_run_s < run_s
