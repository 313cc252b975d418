"""SparseLoCo in the real round loop."""

from itertools import chain

import numpy as np
import pytest
import torch
from safetensors.torch import save_file
from torch import nn

from hearsay import join
from hearsay.planning.plan import make_plan
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.link.channel import frame_layout
from tests.simulation.invariants import finishers
from tests.simulation.plan import Fault, Plan
from tests.simulation.runner import simulate
from tests.support.quadratic import QUADRATIC
from tests.support.rehearsal import rehearse, scripted
from tests.support.sparse_signs import sparse_signs

SECTIONS = {
    "aggregation": {"method": "sparseloco", "outer_rate": 1.5, "error_decay": 0.9},
    "codec": {"kind": "sparse_signs", "share": 0.125, "packet_bytes": 32},
    "graph": {"kind": "complete"},
    "radio": {"kind": "ideal"},
}
LOSSY = {"kind": "digital", "snr": "given", "snr_db": 9, "fading": "none", "symmetric": False}
BUCKETS = {"transport": {"bucket_bytes": 64}}
STEPS = np.random.default_rng(0).standard_normal((3, 1000), dtype=np.float32)


def quadratic(*settings):
    return load(
        QUADRATIC, ("method=sparseloco", "devices=4", "rounds=4", "data.num_features=3000", *settings)
    )


def warnings_of(run):
    return {line for report in chain(*run.reports.values()) for line in report.warnings}


def run_scripts(experiment, diverges=None):
    """Return the run, the weights and the running means after five rounds of y = x / 2 + STEPS[device]."""
    models = {}

    def script(device):
        model = models[device] = nn.Sequential(
            nn.Linear(1000, 1, bias=False), nn.BatchNorm1d(9, affine=False)
        )
        nn.init.zeros_(model[0].weight)
        with join(model) as peer:
            for round_ in range(5):
                model[0].weight.data.mul_(torch.nan if (device, round_) == diverges else 0.5)
                model[0].weight.data.add_(torch.from_numpy(STEPS[device]))
                model[1].running_mean += 1000 * device
                peer.step()

    run, models = rehearse(experiment, script=script), [models[device] for device in range(3)]
    return run, *(
        np.stack([one.state_dict()[k].ravel() for one in models]) for k in ("0.weight", "1.running_mean")
    )


def plain_loop(experiment, arrives=lambda *_: True):
    x, e, size = np.zeros_like(STEPS), np.zeros_like(STEPS), frame_layout(experiment, 1000).block_values
    for round_ in range(5):
        e = 0.9 * e + (x / 2 + STEPS - x)
        q = np.stack([sparse_signs(row, size, 0.125) for row in e])
        e -= q
        for i in range(3):
            x[i] += 1.5 * sum(q[j] for j in range(3) if i == j or arrives(round_, j, i)) / 3
    return x


@pytest.mark.parametrize(
    "changes",
    [{}, BUCKETS, {"radio": LOSSY | {"arq": "selective_repeat", "max_attempts": 30}}],
    ids=["ideal", "buckets", "repaired"],
)
def test_all_devices_hold_the_model_of_a_plain_loop(changes):
    experiment = scripted(local_steps=1, **SECTIONS | changes)
    run, x, means = run_scripts(experiment)
    np.testing.assert_allclose(x, plain_loop(experiment), atol=1e-5)
    assert (x == x[0]).all()
    assert (means == 5000).all()
    assert not warnings_of(run)
    assert any(one.links[1].packets_resent for one in run.reports[0]) == ("radio" in changes)
    assert (len(run.said[0]) > 50) == bool(changes)


def test_a_packet_that_stays_lost_counts_as_zeros_with_a_warning():
    one_packet = {"codec": SECTIONS["codec"] | {"packet_bytes": 512}, "model": {"local": ["1"]}}
    experiment = scripted(local_steps=1, **SECTIONS | one_packet | {"radio": LOSSY | {"snr_db": 10.5}})
    run, x, _ = run_scripts(experiment)
    expected = plain_loop(experiment, lambda round_, j, i: not run.reports[i][round_].links[j].packets_lost)
    np.testing.assert_allclose(x, expected, atol=1e-5)
    [warning] = warnings_of(run)
    assert "radio.max_attempts" in warning


def test_more_attempts_are_not_advised_against_fades_that_last_a_round():
    [warning] = warnings_of(rehearse(quadratic("rounds=1", "radio.kind=digital", "radio.snr_db=10")))
    assert "radio.coherence_packets" in warning


def test_different_initial_models_are_averaged_over_a_digital_radio(tmp_path):
    for device in range(4):
        save_file({"0.value": torch.full((3000,), float(device))}, tmp_path / f"device-{device}.safetensors")
    radio = "radio.kind=digital", "radio.snr_db=40", "radio.fading=none"
    run = rehearse(quadratic("rounds=2", *radio, f"model.start_from={tmp_path}"))
    assert len({one.tobytes() for one in run.parameters.values()}) == 1
    [warning] = warnings_of(run)
    assert "took an exact average" in warning


def test_an_update_that_is_not_finite_harms_no_model():
    experiment = scripted(local_steps=1, training={"allow_divergence": True}, **SECTIONS)
    run, x, _ = run_scripts(experiment, diverges=(1, 2))
    assert (x == x[0]).all()
    assert [bool(one.links[1].packets_not_finite) for one in run.reports[0]] == [0, 0, 1, 0, 0]


def test_a_resumed_run_keeps_its_bits():
    whole = rehearse(quadratic(), checkpoint_every=2)
    np.testing.assert_equal(rehearse(quadratic(), resumes=(whole, 2)).parameters, whole.parameters)


@pytest.mark.parametrize(
    ("mode", "kind", "changes"),
    [
        ("local", "kill", {"radio": LOSSY | {"snr_db": 30, "arq": "selective_repeat"}}),
        ("scripts", "kill", BUCKETS | {"codec": SECTIONS["codec"] | {"share": 1}}),
        ("standalone", "partition", {}),
    ],
)
def test_a_device_that_has_missed_updates_gets_the_common_model(mode, kind, changes):
    fault = Fault(kind, 1, 2, lasts_s=3 if kind == "partition" else 0.2)
    with simulate(Plan(mode, (fault,), SECTIONS | changes | {"rounds": 20})) as fleet:
        first, *others = (life.model.tobytes() for life in finishers(fleet).values())
        assert others == [first] * 2


@pytest.mark.parametrize("resync", ["true", "false"])
def test_missed_frames_cause_one_exact_average_or_a_warning(resync):
    fault = 'fault=[{kind="mute",devices=[1],round=1,rounds=1}]'
    run = rehearse(quadratic("rounds=8", fault, f"aggregation.resync={resync}"))
    averages = resync == "true"
    assert (len({one.tobytes() for one in run.parameters.values()}) == 1) == averages
    assert sum(one.bytes_sent > 4 * 3000 for one in run.reports[0]) == averages
    warnings = " ".join(warnings_of(run))
    assert ("models differ" in warnings, "took an exact average" in warnings) == (True, averages)


@pytest.mark.parametrize("cast", ["broadcast", "unicast"])
def test_the_plan_has_the_traffic_and_energy_of_the_run(cast):
    radio = "radio.kind=digital", "radio.snr_db=40", "radio.fading=none", f"radio.cast={cast}"
    experiment = quadratic(
        *radio, "device.idle_power_w=0", "training.batch_size=1", "device.cycles_per_sample=1e5"
    )
    plan, run = make_plan(experiment), rehearse(experiment)
    assert plan.bytes_per_frame == len(run.said[0][0][2]) < 0.3 * 3000 / 8
    assert plan.update_bytes_sent == plan.bytes_per_frame * (1 if cast == "broadcast" else 3)
    assert plan.run.joules == pytest.approx(sum(map(run.joules, range(4))), rel=0.01)


@pytest.mark.parametrize(
    ("setting", "reason"),
    [
        ("graph.kind=ring", "every device must apply every update.*set graph.kind = complete"),
        ("graph.kind=star", "a complete graph"),
        ("graph.sleep_share=0.1", "a static graph"),
        ("aggregation.gossip_steps=2", "one exchange per round"),
        ("aggregation.method=mixing", "updates to a common model"),
        ("codec.kind=int8", "sparse signs"),
        ('attack=[{kind="sign_flip",devices=[1]}]', "leave out attack"),
    ],
)
def test_refusals(setting, reason):
    with pytest.raises(BadInput, match=reason):
        quadratic(setting)
