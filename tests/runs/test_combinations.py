"""Accepted combinations of features learn, resume bit for bit, and keep the mean where they claim to."""

from collections import defaultdict

import numpy as np
import pytest

from coordinator.network.network import lay_out
from node.aggregation.gossip.gossip import Gossip
from protocol.errors import BadInput
from protocol.experiment.checks.traits import Part, Trait, is_possible
from protocol.experiment.files.overrides import with_overrides
from tests.support.rehearsal import rehearse
from tests.support.sampling import sampled

AXES = [
    {
        "exact diffusion": {"aggregation.correction": "exact_diffusion"},
        "gradient tracking": {"aggregation.method": "gradient_tracking"},
        "push-sum": {"aggregation.method": "push_sum"},
        "outer": {"aggregation.correction": "outer"},
        "quasi-global": {"aggregation.correction": "quasi_global", "training.learning_rate": 0.03},
    },
    {
        "server": {"aggregation.kind": "server"},
        "clusters": {
            "aggregation.clusters": 2,
            "aggregation.kind": "server",
            "aggregation.cluster_rounds": 2,
        },
        "tree": {"aggregation.kind": "tree"},
    },
    {"analog": {"radio.kind": "analog"}, "ARQ": {"radio.arq": "selective_repeat"}},
    {
        "random pairs": {"graph.kind": "random_pairs"},
        "in range": {"graph.kind": "in_range", "graph.range_m": 70, "mobility.kind": "random_waypoint"},
        "directed": {"graph.kind": "exponential"},
        "sleep": {"graph.sleep_share": 0.2},
    },
    {
        # With the default window, hidden terminals on a ring lose every broadcast.
        "CSMA": {"radio.access": "csma", "radio.contention.window_min": 1024},
        "parallel": {"radio.access": "parallel"},
    },
    {
        "int8": {"codec.kind": "int8"},
        "two bits": {"codec.kind": "rotated"},
        "top-k": {"codec.kind": "top_k", "codec.share": 0.3, "aggregation.step": 0.6},
    },
    {"privacy": {"privacy.noise_multiplier": 0.3, "privacy.secret": False}},
    {"median": {"aggregation.rule": "median"}},
    {"attack": {"attack": [{"kind": "noise", "strength": 0.01, "devices": [1]}]}},
    {"async": {"aggregation.staleness_rounds": 2}},
    {"deadline": {"aggregation.round_deadline_air_s": 1.0}},
    {"budget": {"budget.joules": 100.0}},
    {"AdamW": {"training.optimiser": "adamw", "training.learning_rate": 0.03}},
]
"""The features of one axis exclude each other. Transports need processes; see test_torchdist_runs.py."""
FEATURES = {name: settings for axis in AXES for name, settings in axis.items()}
EXCHANGES = ["server", "clusters", "tree", "async", "analog", "push-sum"]
"""The features that replace the exchange of plain gossip."""
ROUNDS, SAVED_ROUNDS = 8, 5
COMMON = {
    "devices": 4,
    "rounds": ROUNDS,
    "data.kind": "synthetic",
    "data.num_samples": 200,
    "data.num_features": 16,
    "data.num_classes": 4,
    "data.partition": "shards",
    "data.shards_per_device": 1,
    "model.kind": "mlp",
    "model.hidden": [],
    "training.local_steps": 2,
    "training.learning_rate": 0.2,
    "training.evaluate_every": 0,
}
SYMMETRIC_MIXING = Part("", needs=(Trait.GOSSIP, Trait.SAME_ROUND, Trait.MIXING, Trait.KEEPS_MEAN))


def combine(names, **changes):
    """Return the experiment with these features; raises BadInput if they are refused."""
    settings, table = COMMON | changes, {}
    for name in names:
        settings |= FEATURES[name]
    for key, value in settings.items():
        section, _, name = key.rpartition(".")
        (table.setdefault(section, {}) if section else table)[name] = value
    experiment = with_overrides(table, (), source="f")
    lay_out(experiment)
    return experiment


def draw(seed):
    """Return random features of up to seven axes, without those that earlier ones rule out."""
    rng, names = np.random.default_rng(seed), []
    for index in rng.permutation(len(AXES))[:7]:
        name = str(rng.choice(list(AXES[index])))
        try:
            combine([*names, name], seed=seed)
        except BadInput:
            continue
        names.append(name)
    return names


@pytest.fixture
def moves(monkeypatch):
    """Return round -> the change of x in gossip, for each device."""
    found, average = defaultdict(list), Gossip.average

    def recorded(self, x, round_, *arguments, **options):
        before = x.clone()
        outcome = average(self, x, round_, *arguments, **options)
        found[round_].append((x - before).numpy())
        return outcome

    monkeypatch.setattr(Gossip, "average", recorded)
    return found


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=[pytest.mark.long] * (seed > 2) + [pytest.mark.release] * (seed >= 10))
        for seed in range(40)
    ],
)
def test_random_combination_resumes_bit_for_bit_and_keeps_the_mean(moves, seed):
    names = draw(seed)
    experiment = combine(names, seed=seed)
    whole = rehearse(experiment, checkpoint_every=SAVED_ROUNDS)
    assert [done.rounds for done in whole.done.values()] == [ROUNDS] * 4, names
    if is_possible(SYMMETRIC_MIXING, experiment):
        assert np.any(list(moves.values())), names
        np.testing.assert_allclose(np.sum(list(moves.values()), axis=1), 0, atol=1e-5, err_msg=str(names))
    resumed = rehearse(experiment, seed=1, resumes=(whole, SAVED_ROUNDS))  # frames arrive in another order
    assert [report.round for report in resumed.reports[0]] == list(range(SAVED_ROUNDS, ROUNDS)), names
    np.testing.assert_equal(resumed.parameters, whole.parameters, err_msg=str(names))
    for device, reports in resumed.reports.items():
        assert [one.cost for one in reports] == [one.cost for one in whole.reports[device][SAVED_ROUNDS:]], (
            names
        )


def accuracy(experiment):
    """Return the final accuracy of the server, or the mean over devices."""
    last = [reports[-1].metrics for reports in rehearse(experiment).reports.values()]
    return np.mean([metrics["accuracy"] for metrics in last if metrics])


@pytest.mark.long
@pytest.mark.parametrize("name", sampled(EXCHANGES, in_ci=list(EXCHANGES)[::3]))
def test_accepted_pairs_learn_from_other_devices(name):
    """Each device has little more than one of four classes, so it cannot learn the task alone."""
    alone, found = accuracy(combine([], rounds=16, **{"aggregation.kind": "none"})), {}
    others = [other for axis in AXES if name not in axis for other in axis]
    for other in (other for other in others if other not in EXCHANGES[: EXCHANGES.index(name)]):
        try:
            experiment = combine([name, other], rounds=16)
        except BadInput:
            continue
        found[other] = accuracy(experiment)
    assert min(found.values()) > alone + 0.1, found
