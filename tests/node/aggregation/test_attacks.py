"""Attackers and robust rules in the round loop, over the simulated network."""

from math import inf, nan

import numpy as np
import pytest
import torch
from safetensors.numpy import save_file

from node.aggregation.heard import NeighbourMessages
from node.aggregation.methods.method import Answers, GossipStep
from node.aggregation.robust.methods import Attacker, Robust
from node.learning.source import InMemory, Share
from node.workloads.data.arrays import ArrayReader
from node.workloads.data.flipped import as_attacked
from node.workloads.data.reader import Found
from protocol.data.labels import LabelCode
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import ROBUST_RULES, Aggregation
from protocol.wire.codecs.codec import Layout
from protocol.wire.frame import Kind
from tests.support.gpu import CPU, GPU, StandIn
from tests.support.rehearsal import NUM_VALUES, experiment_of, rehearse

IDEAL = {"graph": {"kind": "complete"}, "radio": {"kind": "ideal"}}


def attack(kind, *devices, **more):
    return [{"kind": kind, "devices": devices, **more}]


def sent(run, device):
    """Return the vector of each round that a device sent to its first neighbour; of an ideal radio."""
    frames = [frame for frame in run.said[device] if frame[1].kind == Kind.PARAMETERS]
    return np.array([payload.view("<f4") for to, _, payload in frames if to == frames[0][0]])


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("sign_flip", lambda honest: -4 * honest.mean(0)),
        ("ipm", lambda honest: -0.5 * honest.mean(0)),
        ("alie", lambda honest: honest.mean(0) - 1.5 * honest.std(0, ddof=1)),
    ],
)
def test_adjacent_attackers_lie_about_what_honest_devices_said_before(kind, expected):
    run = rehearse(experiment_of(devices=5, rounds=3, attack=attack(kind, 3, 4), **IDEAL))
    assert run.wall_s < 10, "nobody waited for the liveness timeout"
    honest = np.array([sent(run, device) for device in range(3)])
    for device in (3, 4):
        np.testing.assert_allclose(sent(run, device)[1:], expected(honest)[:-1], atol=1e-6)
    own = sent(rehearse(experiment_of(devices=5, rounds=1, **IDEAL)), 3)[0]
    np.testing.assert_allclose(sent(run, 3)[0], expected(np.array([own, own])), atol=1e-6)


ANALOG = {"kind": "analog", "snr": "given", "snr_db": 200.0, "fading": "none"}


@pytest.mark.parametrize(
    ("kind", "graph", "analog"),
    [
        ("sign_flip", "ring", {}),
        ("ipm", "complete", {"payload": "differences", "refresh_rounds": 2}),
        ("noise", "random_pairs", {"superposition": "orthogonal"}),
    ],
)
def test_adjacent_attackers_do_the_same_over_a_noiseless_analog_radio(kind, graph, analog):
    common = {"rounds": 3, "attack": attack(kind, 2, 3), "graph": {"kind": graph}}
    radios = {"kind": "ideal"}, ANALOG | {"analog": analog}
    ideal, over_the_air = (rehearse(experiment_of(**common, radio=radio)).parameters for radio in radios)
    for name, x in ideal.items():
        np.testing.assert_allclose(over_the_air[name], x, rtol=1e-4, atol=1e-4)


def test_an_analog_attacker_has_no_more_than_full_power():
    """Its update is 100 times as large as the honest ones, so these get 1 / 100^2 of its power."""
    given = attack("sign_flip", 3, strength=100)
    run = rehearse(experiment_of(rounds=1, attack=given, graph={"kind": "complete"}, radio=ANALOG))
    links = [run.reports[device][0].links[0] for device in (1, 3)]
    signal_j = 0.01 * NUM_VALUES / 2e6
    honest, malicious = (1 - (0.01 * link.tx_air_s - link.tx_j) / signal_j for link in links)
    assert (honest, malicious) == pytest.approx((1e-4, 1), rel=0.1)


def test_noise_is_new_for_each_attacker_and_step():
    steps = {"rounds": 3, "aggregation": {"gossip_steps": 2}}
    run = rehearse(experiment_of(attack=attack("noise", 0, 1), **steps, **IDEAL))
    noise = np.concatenate([sent(run, 0), sent(run, 1)])
    assert len(np.unique(noise[:, 0])) == 12
    assert (noise.mean(), noise.std()) == pytest.approx((0, 20), abs=4 * 20 / noise.size**0.5)


def test_label_flip_learns_the_mirrored_classes():
    """Of two classes, it gets wrong what it otherwise gets right. The others do not change."""
    alone = {"devices": 2, "rounds": 10, "data": {"num_classes": 2}, "aggregation": {"kind": "none"}}
    runs = [rehearse(experiment_of(**alone, attack=given)) for given in ([], attack("label_flip", 1))]
    usual, flipped = ([run.reports[device][-1].metrics["accuracy"] for device in (0, 1)] for run in runs)
    assert usual[0] == flipped[0]
    assert flipped[1] < 0.3 < 0.7 < usual[1]


def test_label_flip_needs_classes_and_spares_the_test_set():
    samples = InMemory(torch.zeros(3, 1), torch.tensor([0, 1, 4]))
    experiment, share = Experiment(attack=attack("label_flip", 1)), Share(samples, samples)
    flipped = as_attacked(share, experiment, LabelCode(kind="classes", num_outputs=5), 1).on(CPU)
    for batch in (flipped.train.whole(), *flipped.train.in_batches(), flipped.train.batch(torch.arange(3))):
        assert batch.y.tolist() == [4, 3, 0]
    assert flipped.test.whole().y.tolist() == [0, 1, 4]
    with pytest.raises(BadInput, match="label_flip: needs one class for each sample, and the labels are num"):
        as_attacked(share, experiment, LabelCode(kind="numbers", num_outputs=1), 0)


LAYOUT = Layout("float32", 8, 16, checked=False)
STEP = GossipStep(device=0, round=0, number=0, size=0.5, weights={})
SAID = {
    1: (2, [True, True]),
    2: (4, [True, False]),
    3: (8, [True, False]),
    4: (90, [True, False]),
}
"""Neighbour -> the value that it says, and which of its two packets arrive."""


def after_a_step(method, processor=CPU):
    """Return x, which was 1, and the next message."""
    x = torch.ones(8, device=processor)
    arrived = NeighbourMessages(LAYOUT, x, dict.fromkeys(SAID, 0.125))
    for device, (value, packets) in SAID.items():
        arrived.of(device).add_(x * value, 0.125, np.array(packets))
    method.update_(x, Answers(method.message(x, STEP), arrived), STEP)
    return x.cpu()[::4].tolist(), method.message(x, STEP).cpu()[::4].tolist()


def test_a_lost_packet_is_no_vote():
    """With the own value in their place, lost packets would make the second median 1, too."""
    assert after_a_step(Robust(Aggregation(rule="median", tolerated=0)))[0] == [2.5, 1.25]
    assert after_a_step(Robust(Aggregation(rule="median")))[0] == [2.5, 1]


def test_an_attacker_knows_only_honest_packets_that_arrived():
    attacker = Attacker(Experiment(attack=attack("sign_flip", 0, 1, 4)), 0)
    x, said = after_a_step(attacker)
    assert (x, said) == ([1 + (3 + 7) / 16, 1], [-4 * 6, -4 * 1])


@pytest.mark.parametrize("kind", [*ROBUST_RULES, "sign_flip", "noise", "alie", "ipm"])
def test_on_the_stand_in_for_gpus(kind):
    def method():
        is_rule = kind in ROBUST_RULES
        return Robust(Aggregation(rule=kind)) if is_rule else Attacker(Experiment(attack=attack(kind, 0)), 0)

    with StandIn():
        there = after_a_step(method(), GPU)
    assert there == after_a_step(method())


@pytest.mark.parametrize("value", [nan, inf, 1e38])
def test_wrecked_attacker_leaves_honest_devices_alone(value, monkeypatch):
    monkeypatch.setattr(Attacker, "message", lambda self, x, step: x.fill_(value))
    stale = {"rule": "clipping", "staleness_rounds": 1}
    settings = {"aggregation": stale, "radio": {"symmetric": False}, "graph": {"kind": "complete"}}
    run = rehearse(experiment_of(rounds=3, attack=attack("noise", 3), **settings))
    assert [run.reports[device][-1].loss < 2 for device in range(4)] == [True, True, True, False]


ROUNDS = 18
ATTACKS = (None, "sign_flip", "noise", "ipm", "alie")
TABLE = {
    "weighted_mean": (0.09, 2.98, 10.8, 2.38, 0.25),
    "trimmed_mean": (0.08, 0.31, 0.10, 0.31, 0.29),
    "median": (0.11, 0.27, 0.12, 0.27, 0.27),
    "krum": (0.28, 0.23, 0.23, 0.23, 0.23),
    "clipping": (0.09, 0.50, 0.22, 0.50, 0.25),
    "nearest_neighbours": (0.10, 0.07, 0.07, 0.07, 0.24),
}
"""Worst distance from the honest minimum in simulations without devices, radio or delay of the attackers."""


def distance(rule, kind, folder, monkeypatch):
    """Return the worst distance among twelve devices, two of them attackers, as a mean over late rounds.

    Device i has the loss sum_k a_ik (x_k - b_ik)^2 / 2 with b near 3. Its samples are b_i with noise, so
    batches of one sample have noisy gradients.
    """
    i, k = np.meshgrid(np.arange(12), np.arange(8), indexing="ij")
    a, b = 0.5 + (3 * i + 5 * k) % 8 / 8, 3 + 0.1 * ((5 * i + 3 * k) % 8 - 3.5)
    noise = np.random.default_rng(0).normal(0, 0.7, (500, 12, 8))
    samples = [np.float32(one).reshape(-1, 8) for one in (a + 0 * noise, b + noise - noise.mean(0))]
    num_honest = 10 if kind else 12
    honest = ArrayReader(np.float32(a[:num_honest]), np.float32(b[:num_honest]))
    found = Found(ArrayReader(*samples), honest, groups=np.tile(np.arange(12), len(noise)))
    monkeypatch.setattr("node.workloads.data.kinds.built_in._quadratic", lambda data: found)
    save_file({"0.value": np.full(8, 3, np.float32)}, folder / "start.safetensors")  # saves rounds
    settings = {
        "devices": 12,
        "rounds": ROUNDS,
        "data": {"kind": "quadratic", "num_features": 8, "partition": "groups"},
        "model": {"kind": "vector", "start_from": str(folder / "start.safetensors")},
        "task": {"kind": "quadratic"},
        "training": {"local_steps": 1, "batch_size": 1, "learning_rate": 0.1, "evaluate_every": 2},
        "aggregation": {"rule": rule, "tolerated": 2, "correction": "none"},
        "attack": attack(kind, 10, 11) if kind else [],
    }
    run = rehearse(Experiment.model_validate(settings | IDEAL))
    late = range(ROUNDS - 7, ROUNDS, 2)  # the last four evaluations
    return np.mean([max(run.reports[one][k].metrics["distance"] for one in range(num_honest)) for k in late])


@pytest.mark.release
@pytest.mark.parametrize("rule", TABLE)
def test_rules_against_attacks(rule, tmp_path, monkeypatch):
    found = np.array([distance(rule, kind, tmp_path, monkeypatch) for kind in ATTACKS])
    assert (np.abs(np.log2(found / TABLE[rule])) < 1).all(), found
