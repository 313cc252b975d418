"""Running statistics of any magnitude survive every codec and aggregation, and leave the weights unharmed."""

import tomllib
from importlib.resources import files

import numpy as np
import pytest
import torch
from torch import nn

from coordinator.network.network import lay_out
from coordinator.schedule.epochs import plan_gossip
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from node.aggregation.exchanged_part import exchanged_part
from node.aggregation.heard import NeighbourMessages
from node.aggregation.methods.method import Answers, GossipStep, MethodInputs
from node.aggregation.methods.push_sum import PushSum
from node.aggregation.mixing_rule import create_rule
from node.builtin import assembly
from node.learning.model.flat_model import flatten
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation, Codec
from protocol.experiment.sections.learning import Model
from protocol.link.channel import frame_layout
from protocol.wire.codecs.codec import Layout
from protocol.wire.codecs.number_format import NumberFormat
from protocol.wire.frame import FLAG_VOID, Kind
from tests.support.rehearsal import experiment_of, rehearse
from tests.support.sampling import sampled

SCALES = torch.tensor([5e4, -3e-4, 1e8, 1e-8] * 5)
"""Statistics of device 1; those of devices 0 and 2 are 10 % smaller and larger."""
NUM_WEIGHTS, ROUNDS = 8 * 16 + 16 + 16 * 3 + 3, 4


class Gauge(nn.Module):
    """A classifier with a buffer that training sets to what the device measures, and that no output uses."""

    def __init__(self, measured):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, 3))
        self.register_buffer("level", torch.zeros_like(measured))
        self.measured = measured
        weights = torch.randn(NUM_WEIGHTS, generator=torch.Generator().manual_seed(0)) / 4
        nn.utils.vector_to_parameters(weights, self.parameters())

    def forward(self, x):
        if self.training:
            self.level.copy_(self.measured)
        return self.layers(x)


class Sixteenths(NumberFormat):
    """A custom number format."""

    def encode(self, x, rng):
        return np.rint(16 * x + 16).astype(np.uint8)

    def decode(self, codes):
        return codes / 16 - 1


def run(monkeypatch, scales=SCALES, *, prepare=lambda module, device: None, **sections):
    """Return a run of three devices, and their final weights and statistics."""
    models = {}

    def build(experiment, schema, device, earlier):
        module = Gauge(scales * (0.9 + device / 10))
        prepare(module, device)
        models[device] = flatten(module, Model(), changing={"level"})
        return models[device]

    monkeypatch.setattr(assembly, "build_model", build)
    monkeypatch.setattr(assembly, "try_step", lambda *_, **__: 0.0)
    monkeypatch.setattr(assembly, "prepare_custom_components", lambda _: None)
    monkeypatch.setattr("node.lifecycle.stages.code_hash", lambda _: "")
    for module in ("protocol.wire.codecs.codec", "node.records.component_state"):
        monkeypatch.setattr(f"{module}.custom_format", lambda *_: Sixteenths())
    rehearsal = rehearse(three_devices(**sections))
    x = torch.stack([models[device].x for device in range(3)])
    return rehearsal, x[:, :NUM_WEIGHTS], x[:, NUM_WEIGHTS:]


def three_devices(**sections):
    usual = {"devices": 3, "rounds": ROUNDS, "graph": {"kind": "complete"}, "radio": CLEAR}
    return experiment_of(**usual | {"runtime": {"checkpoint_every": 0}} | sections)


CLEAR = {"snr": "given", "snr_db": 60.0, "fading": "none"}
LOSSY = CLEAR | {"snr_db": 9.7, "modulation": "qpsk"}
ARQ = LOSSY | {"arq": "selective_repeat", "max_attempts": 2}
BLE = tomllib.loads(files("protocol.experiment.files").joinpath("profiles/ble.toml").read_text())["radio"]
ANALOG = {"kind": "analog", "snr": "given", "snr_db": 30.0, "fading": "none"}
CODECS = {
    "float16": {"kind": "float16"},
    "int8": {"kind": "int8"},
    "fp8": {"kind": "fp8"},
    "custom": {"kind": "formats:sixteenths"},
    "two bits": {"kind": "rotated", "packet_bytes": 76},
    "top-k": {"kind": "top_k", "share": 0.5},
    "random-k": {"kind": "random_k", "share": 0.7},
}
OF_ANY_CODEC = {
    "gossip": {},
    "ARQ": {"radio": ARQ},
    "losses": {"radio": LOSSY},
    "gradient tracking": {"aggregation": {"method": "gradient_tracking"}},
    "tree": {"aggregation": {"kind": "tree", "chunks": 12}, "radio": ARQ},
    "outer momentum": {"aggregation": {"correction": "outer"}},
    "changing links": {
        "graph": {"kind": "complete", "sleep_share": 0.1},
        "radio": CLEAR | {"cast": "unicast"},
    },
}
OF_NUMBER_FORMATS = {
    "asynchronous": {"aggregation": {"staleness_rounds": 1}, "radio": LOSSY | {"symmetric": False}},
    "median": {"aggregation": {"rule": "median"}},
    "clipping": {"aggregation": {"rule": "clipping"}},
    "ring": {"aggregation": {"kind": "ring"}, "radio": LOSSY},
    "server": {"aggregation": {"kind": "server", "correction": "scaffold"}, "radio": ARQ},
    "push-sum": {"aggregation": {"method": "push_sum"}, "radio": ARQ | {"symmetric": False}},
    "bit errors": {"radio": LOSSY | {"bad_packets": "accept", "max_abs_value": 2.0}},
}
MATRIX = {
    f"{codec}, {name}": sections | {"codec": CODECS[codec]}
    for codecs, aggregations in ((list(CODECS), OF_ANY_CODEC), (list(CODECS)[:4], OF_NUMBER_FORMATS))
    for name, sections in aggregations.items()
    for codec in codecs
} | {
    "float32, bit errors": OF_NUMBER_FORMATS["bit errors"],
    "float32, clipping": OF_NUMBER_FORMATS["clipping"],
    "float32, nearest neighbours": {"aggregation": {"rule": "nearest_neighbours"}},
    "float32, push-sum": OF_NUMBER_FORMATS["push-sum"],
    "analog": {"radio": ANALOG},
    "analog, server": {"aggregation": {"kind": "server"}, "radio": ANALOG},
    "analog, in blocks": {
        "radio": ANALOG | {"coherence_packets": 5, "analog": {"superposition": "orthogonal"}}
    },
    "analog, differences": {"radio": ANALOG | {"analog": {"payload": "differences", "refresh_rounds": 3}}},
}
QUICK = {
    *("two bits, ARQ", "two bits, gradient tracking", "top-k, changing links", "float16, asynchronous"),
    *("int8, tree", "fp8, ring", "custom, server", "float32, bit errors", "float32, clipping"),
    *("analog", "analog, differences"),
}


@pytest.mark.parametrize("name", sampled(MATRIX, in_ci={*QUICK, *list(MATRIX)[::5]}))
def test_statistics_are_averaged_and_do_not_affect_the_weights(monkeypatch, name):
    rehearsal, weights, statistics = run(monkeypatch, **MATRIX[name])
    relative = statistics / SCALES
    assert ((relative > 0.9 - 1e-5) & (relative < 1.1 + 1e-5)).all()
    of_each_scale = (relative[2] - relative[0]).view(-1, 4).mean(dim=0)
    assert (of_each_scale < 0.19).all()  # 0.2 without any exchange
    assert not any(one.values_out_of_range for reports in rehearsal.reports.values() for one in reports)
    _, beside_zeros, _ = run(monkeypatch, torch.zeros_like(SCALES), **MATRIX[name])
    assert torch.equal(weights, beside_zeros)


@pytest.mark.parametrize(
    "sections",
    [
        {"codec": CODECS["two bits"], "radio": BLE | CLEAR},
        {"codec": CODECS["int8"]},
        {"radio": ANALOG},
    ],
    ids=["two bits over BLE", "int8", "analog"],
)
def test_plan_has_the_bytes_and_joules_of_the_frames_sent(monkeypatch, sections):
    rehearsal, experiment = run(monkeypatch, **sections)[0], three_devices(**sections)
    layout = frame_layout(experiment, NUM_WEIGHTS + len(SCALES), len(SCALES))
    if experiment.radio.kind == "digital":
        frames = [
            (header, payload) for _, header, payload in rehearsal.said[0] if not header.flags & FLAG_VOID
        ]
        sizes = {len(payload) for header, payload in frames if header.kind is Kind.PARAMETERS}
        with_crcs = 4 * len(SCALES) + 4 * 2
        assert (
            sizes
            == {layout.num_bits // 8}
            == {frame_layout(experiment, NUM_WEIGHTS).payload_bytes + with_crcs}
        )
    cost = plan_gossip(CostInputs(experiment, layout, lay_out(experiment))).cost
    links = [link for reports in rehearsal.reports.values() for link in reports[-1].links.values()]
    assert sum(link.tx_j + link.rx_j for link in links) == pytest.approx(cost.radio_j.sum(), rel=0.01)


@pytest.mark.parametrize(
    "sections",
    [
        {"codec": CODECS["float16"]},
        {"codec": CODECS["float16"], **OF_NUMBER_FORMATS["asynchronous"]},
        {"codec": CODECS["int8"], "aggregation": {"kind": "tree"}},
        {"codec": CODECS["fp8"], "aggregation": {"kind": "server"}},
        {"codec": CODECS["two bits"]},
    ],
    ids=["gossip", "asynchronous", "tree", "server", "differences"],
)
def test_reports_count_the_weights_that_do_not_fit(monkeypatch, sections):
    def grow(layer, *_):
        layer.bias.data[0] += 1e8

    def prepare(module, device):
        module.layers[0].bias.data[0] = 1e9
        module.layers[0].register_forward_hook(grow)

    rehearsal = run(monkeypatch, prepare=prepare, rounds=1, **sections)[0]
    assert rehearsal.reports[0][0].values_out_of_range > 0


def test_statistics_end_each_choice_of_parameters(monkeypatch):
    model = flatten(Gauge(SCALES), Model(), changing={"level"})
    model.x.copy_(torch.arange(len(model.x)))
    in_turns = exchanged_part(model, Codec(parameters="turns", turns=3), seed=0)
    monkeypatch.setattr(
        "node.aggregation.exchanged_part.custom_choice",
        lambda *given: np.random.default_rng(given[-1]).permutation(len(model.x))[:100],
    )
    chosen = exchanged_part(model, Codec(parameters="parts:some"), seed=0)
    for part, num_statistics in ((in_turns, 7), (chosen, len(SCALES))):
        assert part.num_statistics == num_statistics
        for round_ in range(4):
            indices = part.read_(model.x, round_)
            assert indices[:-num_statistics].max() < NUM_WEIGHTS <= indices[-1]


@pytest.mark.parametrize("rule", ["krum", "clipping", "nearest_neighbours"])
def test_large_statistics_do_not_hide_an_attack_on_the_weights(rule):
    """The attacker has false weights, and a variance that is nearer to the device's than any honest one."""
    own = torch.tensor([0.0, 1e8])
    messages = torch.tensor([[0.1, 0.9e8], [-0.1, 1.1e8], [0.2, 0.8e8], [1000, 1e8]])
    arrived = NeighbourMessages(Layout("float32", 2, 64, checked=False), own, dict.fromkeys(range(4), 0.2))
    for device, message in enumerate(messages):
        arrived.of(device).add_(message, 0.2, np.ones(1, bool))
    create_rule(Aggregation(rule=rule), 1).update_(own, Answers(own, arrived), GossipStep(4, 0, 0, 1.0, {}))
    assert abs(own[0]) <= 0.2
    assert own[1] == pytest.approx(2.9e8 / 3)


def test_push_sum_with_a_small_mass_does_not_overshoot_a_statistic():
    x, step = torch.zeros(2), GossipStep(0, 0, 0, 1.0, {})
    layout = Layout("float32", 3, 64, checked=False, scalars_per_packet=1)
    method = PushSum(MethodInputs(Experiment(), 0, layout, x, num_statistics=1))
    method.load_state_dict({"mass": torch.tensor([0.25])})
    method.begin_round(x)
    x += 5e4
    own = method.message(x, step)
    method.update_(x, Answers(own, NeighbourMessages(layout, own, {})), step)
    assert x.tolist() == [2e5, 5e4]
