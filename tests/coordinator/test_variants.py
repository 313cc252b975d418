"""Experiments that are made of another one, for `--compare` and `--calibrate`, with every method."""

import pytest

from coordinator.control.interrupt import Interrupt
from coordinator.run import run_and_compare, variant
from hearsay.planning.calibration import _calibration_experiment
from protocol.errors import BadInput
from protocol.experiment.files.methods import METHODS
from protocol.experiment.files.overrides import with_overrides
from tests.support.rehearsal import experiment_of


def build(*overrides):
    return with_overrides({}, overrides, source="f", tell=lambda _: None)


@pytest.mark.parametrize("name", METHODS)
def test_every_method_can_be_compared_and_calibrated(name):
    experiment = build(f"method={name}", *["stage=federated"] * bool(METHODS[name].fine_tuning))
    alone = variant(experiment, "isolated")
    assert (alone.aggregation.kind, alone.correction, alone.has_plain_messages) == ("none", "none", True)
    assert variant(experiment, "ideal").correction == experiment.correction
    assert _calibration_experiment(experiment, 3).aggregation.kind == "tree"


@pytest.mark.parametrize("setting", ["policy.kind=best_channel", "policy.power=channel_inversion"])
def test_a_policy_is_left_out_without_a_radio_and_named_in_refusals(setting):
    experiment = build(setting)
    assert not variant(experiment, "isolated").policy.is_active
    assert not _calibration_experiment(experiment, 3).policy.is_active
    assert variant(experiment, "ideal").policy == experiment.policy
    with pytest.raises(BadInput, match=f"{setting.partition('=')[0]} has no effect"):
        build(setting, "aggregation.kind=none")


def test_a_directed_graph_can_be_calibrated():
    experiment = experiment_of(graph={"kind": "mine:edges", "directed": True})
    assert not _calibration_experiment(experiment, 3).graph.is_directed


def test_impossible_comparison_is_refused_before_the_first_run(tmp_path):
    experiment = build("method=exact_diffusion", "aggregation.round_deadline_air_s=5")
    with pytest.raises(BadInput, match=r"^--compare ideal: .*exact_diffusion: needs symmetric"):
        run_and_compare(experiment, tmp_path / "run", ["ideal"], watch=None, interrupt=Interrupt())
    assert not (tmp_path / "run").exists()


def test_calibration_has_no_attackers_and_refuses_private_data():
    assert not _calibration_experiment(build('attack=[{kind="noise", devices=[1]}]'), 3).attack
    with pytest.raises(BadInput, match=r"^--calibrate 3: .*no gradient or loss without noise"):
        _calibration_experiment(build("privacy.noise_multiplier=1"), 3)
