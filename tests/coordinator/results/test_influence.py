"""The sets of devices that can have influenced a model, against the bits of real models and closed forms."""

from random import Random

import numpy as np
import pytest

from coordinator.results.history.history import history
from coordinator.results.history.influence import Influence
from coordinator.results.log.events import parse_event
from coordinator.results.log.thinning import thin
from coordinator.results.summary.reach import reach_of
from protocol.errors import BadInput
from protocol.experiment.files.methods import METHODS
from protocol.experiment.files.toml_file import load
from protocol.wire.sources import EXCHANGE, TRAINING
from tests.support.reach import events_of
from tests.support.rehearsal import experiment_of, rehearse

DEVICES = 6
BASE = f"""
devices = {DEVICES}
data = {{ kind = "table", file = "site-{{device}}.npz", standardise = false }}
model = {{ kind = "mlp", hidden = [] }}
codec.packet_bytes = 64
runtime.checkpoint_every = 0
training = {{ local_steps = 2, evaluate_every = 0, learning_rate = 0.1 }}
"""
UNEVEN = "device.cycles_per_sample=[1e6,2e7,1e6,3e6,1e6,9e6]"
PLAIN_FEATURES = [
    *([f"graph.kind={kind}"] for kind in ("star", "random_pairs", "exponential")),
    ["graph.kind=random_neighbours", "graph.fanout=1"],
    ["graph.sleep_share=0.4"],
    ["aggregation.gossip_steps=2"],
    ["aggregation.staleness_rounds=2", UNEVEN],
    ["policy.kind=round_robin", "aggregation.participation=0.5"],
]
FEATURES = [
    *PLAIN_FEATURES,
    *([f"aggregation.kind={kind}", "graph.kind=complete"] for kind in ("tree", "ring")),
    *([f"aggregation.rule={rule}"] for rule in ("median", "clipping")),
    *([f"codec.kind={kind}"] for kind in ("int8", "top_k")),
    ["aggregation.kind=tree"],
    ["aggregation.participation=0.34"],
    ["aggregation.cluster_rounds=2"],
    ["aggregation.round_deadline_air_s=0.1", UNEVEN],
    ["aggregation.method=tests.support.custom_methods:Sometimes"],
    ["policy.kind=best_channel", "aggregation.participation=0.5"],
    ["radio.symmetric=false"],
    ["radio.bad_packets=accept"],
    ["budget.joules=[9,9,0.01,9,9,9]"],
    ['attack=[{kind="sign_flip",devices=[3]}]'],
]
RADIOS = [["radio.kind=ideal"], ["radio.kind=analog"], ["radio.snr_db=9"], ["radio.tx_power_dbm=-5"]]


def write_data(folder, device, seed):
    x = np.random.default_rng((device, seed)).normal(size=(40, 8)).astype(np.float32)
    np.savez(folder / f"site-{device}.npz", x=x, y=np.arange(40) % 2)


def changed_and_reached(folder, rng, draw):
    """Change one device's data in an accepted experiment; return whose bits differ, and who was reached."""
    (folder / "trial.toml").write_text(BASE)
    for device in range(DEVICES):
        write_data(folder, device, 0)
    for _ in range(200):
        settings = [f"seed={rng.randrange(1000)}", f"rounds={rng.choice((1, 2, 2, 3, 4))}", *draw()]
        try:
            experiment = load(folder / "trial.toml", settings)
            first = rehearse(experiment)
            break
        except BadInput:
            continue
    else:
        pytest.fail(f"all drawn experiments were refused, last {settings}")
    source = rng.randrange(DEVICES)
    write_data(folder, source, 1)
    second = rehearse(experiment, seed=1)
    changed = {
        device
        for device, name in enumerate(sorted(first.parameters))
        if first.parameters[name].tobytes() != second.parameters[name].tobytes()
    }
    influence = history(events_of(experiment, first)).influence
    reached = {device for device in range(DEVICES) if influence.of(device) >> source & 1}
    if experiment.hands_out_final_model and 0 in reached:  # after the rounds, which alone count as reach
        reached = set(range(DEVICES))
    return changed, reached, settings


def some_of(rng, features):
    return [setting for feature in rng.sample(features, rng.choice((1, 1, 2))) for setting in feature]


@pytest.mark.parametrize("seed", range(len(METHODS)))
@pytest.mark.usefixtures("few_sampled_rounds")
def test_data_change_no_model_beyond_their_reach(seed, tmp_path):
    rng, method = Random(seed), [*METHODS][seed % len(METHODS)]  # noqa: S311
    named = [f"method={method}", *["stage=federated"] * bool(METHODS[method].fine_tuning)]
    if "model.local" in METHODS[method].defining:  # a layer must be left to share
        named.append("model.hidden=[4]")
    changed, reached, settings = changed_and_reached(
        tmp_path, rng, lambda: [*named, *rng.choice(RADIOS), *some_of(rng, FEATURES)]
    )
    assert changed <= reached, settings


@pytest.mark.parametrize("seed", range(len(PLAIN_FEATURES)))
@pytest.mark.usefixtures("few_sampled_rounds")
def test_data_change_every_model_within_their_reach_in_plain_gossip(seed, tmp_path):
    rng, feature = Random(seed), PLAIN_FEATURES[seed % len(PLAIN_FEATURES)]  # noqa: S311
    changed, reached, settings = changed_and_reached(
        tmp_path, rng, lambda: ["method=dpsgd", "radio.kind=ideal", *rng.choice(PLAIN_FEATURES), *feature]
    )
    assert changed == reached, settings


@pytest.mark.parametrize(
    ("aggregation", "graph", "count"),
    [
        ({}, "ring", 3),
        ({"gossip_steps": 2}, "ring", 5),
        ({"kind": "tree"}, "ring", 6),
        ({"kind": "ring"}, "ring", 6),
        ({"kind": "server"}, "star", 6),
        ({"kind": "server", "clusters": 2, "cluster_rounds": 1}, "star", 6),
        ({"kind": "server", "clusters": 2, "cluster_rounds": 2}, "star", 3),
        ({"kind": "none"}, "ring", 1),
    ],
)
def test_reach_of_one_round(aggregation, graph, count):
    experiment = experiment_of(
        devices=6, rounds=1, aggregation=aggregation, graph={"kind": graph}, radio={"kind": "ideal"}
    )
    reach = reach_of(history(events_of(experiment, rehearse(experiment))), experiment)
    assert (reach.devices, reach.last_mixed_round) == ((count,) * 6, (0 if count > 1 else None,) * 6)


@pytest.mark.usefixtures("few_sampled_rounds")
def test_thinning_and_resuming_keep_the_reach():
    experiment = experiment_of(
        devices=8,
        rounds=8,
        graph={"sleep_share": 0.3},
        radio={"tx_power_dbm": -10},
        runtime={"checkpoint_every": 4},
    )
    whole = rehearse(experiment, checkpoint_every=4)
    events = events_of(experiment, whole)
    run = history(events)
    reach = reach_of(run, experiment)
    assert reach.warnings
    assert 1 < max(reach.devices) < 8
    lines = [event.model_dump_json().encode() for event in events]
    thinned = history([*map(parse_event, thin(lambda: lines, 5, 8))])
    assert len(thinned.events) < 0.6 * len(events)
    assert reach_of(thinned, experiment) == reach
    for name in ("rounds_mixed", "last_mixed_round", "rounds_failed", "failed_streak"):
        assert all(
            getattr(thinned.links[ends], name) == getattr(one, name) for ends, one in run.links.items()
        )
    resumed = rehearse(experiment, resumes=(whole, 4))
    for device, reports in resumed.reports.items():
        reports[:0] = whole.reports[device][:4]
    assert reach_of(history(events_of(experiment, resumed)), experiment) == reach


def sets_after(rounds, num_devices, staleness_rounds=0):
    """Return the sets after rounds, each with device -> the senders that it mixes, with their ages."""
    influence = Influence(num_devices, staleness_rounds)
    for round_, mixed in enumerate(rounds):
        for device, ages in mixed.items():
            influence.add(
                device, round_, ((TRAINING, device, 0), *((EXCHANGE, *one) for one in ages.items()))
            )
        influence.close(round_)
    influence.close()
    return [influence.of(device) for device in range(num_devices)]


def test_ring_of_ten_thousand_devices():
    n = 10_000
    ring = {device: {(device - 1) % n: 0, (device + 1) % n: 0} for device in range(n)}
    assert {one.bit_count() for one in sets_after([ring] * 3, n)} == {7}


@pytest.mark.parametrize(("mixes_in", "age", "expected"), [(2, 1, 0b011), (2, 0, 0b111), (0, -2, 0b111)])
def test_a_frame_has_what_its_sender_knew_when_it_sent(mixes_in, age, expected):
    rounds = [{0: {}, 1: {}, 2: {}} for _ in range(3)]
    rounds[1][1], rounds[mixes_in][0] = {2: 0}, {1: age}
    assert sets_after(rounds, 3, 2)[0] == expected


def test_a_device_without_reports_may_have_trained_and_relayed():
    assert sets_after([{0: {1: 0}, 2: {1: 0}}] * 2, 3) == [0b111] * 3


def test_frames_that_depend_on_each_other_block_no_later_round():
    rounds = [{0: {1: -1}, 1: {0: -1}, 2: {}}, {0: {}, 1: {}, 2: {}}, {0: {2: 0}, 1: {}, 2: {}}]
    assert sets_after(rounds, 3, 1)[0] == 0b111
