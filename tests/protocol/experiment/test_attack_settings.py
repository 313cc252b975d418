"""Settings of attacks and robust rules: what is refused, and what plans warn of."""

import pytest

from coordinator.network.network import lay_out
from coordinator.network.stability.tolerance import tolerance_warnings
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.grid import lay_out_grid
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from tests.support import ROOT

FILE = ROOT / "experiments/attack.toml"
MEAN = "aggregation.rule=weighted_mean"
QUADRATIC = ("data.kind=quadratic", "model.kind=vector", "task.kind=quadratic")
TWO = "attack=[{kind='ipm',devices=[1]},{kind='alie',devices=[%d]}]"


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        (["attack.devices=[12]"], "attack.devices = 12: the last device is 11"),
        (["attack.devices=[-1]"], "attack.0.devices.0 = -1: must be >= 0"),
        ([f"attack.devices={list(range(12))}"], "names all 12 devices; leave at least one honest"),
        ([TWO % 1], "attack.devices = 1: is named twice"),
        ([TWO % 2, "attack.kind=noise"], "needs one [[attack]], not 2"),
        (["attack=[{kind='ipm'}]"], "attack.0.devices: is missing"),
        (["attack.strenght=2"], "unknown setting 'attack.0.strenght': did you mean 'strength'?"),
        (["attack.strength=0"], "attack.0.strength = 0: must be > 0"),
        (["fault=[{kind='kill',devices=[1],round=-1}]"], "fault.0.round = -1: must be >= 0"),
        (["attack.kind=label_flip", "attack.strength=2"], "attack.strength: has no effect with kind = label"),
        (["attack.kind=label_flip", *QUADRATIC], "label_flip: needs class labels"),
        ([MEAN, "aggregation.kind=tree"], "sign_flip: needs devices that send their own parameters"),
        (["aggregation.kind=server", "attack.kind=label_flip", "attack.devices=[0]"], "0: runs the server"),
        ([MEAN, "radio.kind=analog", "attack.kind=alie"], "radio.kind = analog (reason: physics)"),
        ([MEAN, "radio.kind=analog", "attack.kind=alie"], "set attack.kind = noise"),
        (["radio.kind=analog", "aggregation.rule=median"], "since a receiver gets only the sum"),
        (["codec.parameters=turns"], "sign_flip: needs the same parameters in every frame"),
        ([MEAN, "aggregation.tolerated=2"], "tolerated has no effect with aggregation.rule = weighted_mean"),
        (["attack=[]", "aggregation.correction=exact_diffusion"], "with aggregation.rule = trimmed_mean"),
        (["graph.kind=ring"], "tolerated = 2: needs 4 neighbours, and no honest device has more than 2"),
        (["graph.kind=ring", "aggregation.rule=krum", "aggregation.tolerated=1"], "needs 4 neighbours"),
    ],
)
def test_refused(settings, says):
    with pytest.raises(BadInput) as refused:
        lay_out(load(FILE, settings))
    assert says in str(refused.value)
    assert "\n" not in str(refused.value)


@pytest.mark.parametrize("setting", ["radio.kind=analog", "codec.parameters=turns"])
def test_the_advised_kind_is_accepted(setting):
    assert load(FILE, [MEAN, setting, "attack.kind=noise"]).attack


def test_false_labels_are_only_other_data():
    assert load(FILE, [MEAN]).correction == "none"
    assert load(FILE, [MEAN, "attack.kind=label_flip"]).correction == "exact_diffusion"
    assert load(FILE, [MEAN, "attack.kind=label_flip", "aggregation.kind=tree"]).attack


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        ([], []),
        ([MEAN, "graph.kind=ring"], []),
        (["aggregation.kind=none"], []),
        (["graph.kind=star"], ["needs 4 neighbours, so there is no mixing on devices 1, 2, 4, 5, 6, 7, "]),
        (
            ["graph.kind=ring", "aggregation.tolerated=1", "attack.devices=[0,2]"],
            ["no spare neighbour on devices 1, 3, 4, 5, 6, 7, ", "not protect device 1, with up to 2"],
        ),
    ],
)
def test_warnings(settings, says):
    experiment = load(FILE, settings)
    warnings = tolerance_warnings(experiment, lay_out(experiment).graph)
    assert all(part in warning for part, warning in zip(says, warnings, strict=True))


def test_keys_of_the_only_attack_are_axes():
    grid = lay_out_grid(FILE, (), parse_axes(["attack.kind=ipm,alie", "attack.strength=2"]))
    assert [point.experiment.attack[0].kind for point in grid.points] == ["ipm", "alie"]
    assert grid.points[0].settings == {"attack.kind": "ipm", "attack.strength": 2.0}


def test_plan_warns_and_shows_no_bounds(planned):
    assert planned().theory is not None
    plan = planned("aggregation.rule=median")
    assert plan.theory is None
    assert "no spare neighbour" in plan.warnings[0]
    assert planned("attack=[{kind='label_flip',devices=[0]}]").theory is None
