"""Custom methods with declared messages in the real round loop, against plain loops and built-in methods."""

import numpy as np
import pytest
import torch

import hearsay
from coordinator.launch.resources.footprint import footprint
from hearsay import testing
from hearsay.planning.plan import make_plan
from node.commands.describe import describe
from node.commands.survey import survey
from protocol.errors import BadInput
from tests.support import ROOT
from tests.support.devices import ring
from tests.support.rehearsal import experiment_of, rehearse, scripted
from tests.support.server_runs import CLEAR, losses, plain_loop, quadratic

PARTS, PAPERS = ROOT / "tests/support/custom_methods.py", ROOT / "examples/papers"
W, ETA = ring(4), 0.1
IDEAL, UNICAST = {"kind": "ideal"}, CLEAR | {"cast": "unicast"}
ANALOG = {"kind": "analog", "snr": "given", "snr_db": 100.0, "fading": "none"}
LOSSY = {"kind": "digital", "snr": "given", "snr_db": 12.0, "arq": "selective_repeat", "max_attempts": 2}
long = pytest.mark.long


def case(*values):
    return pytest.param(*values, marks=long)


def custom(name, options=None, *, kind="gossip", rounds=4, aggregation=None, **sections):
    """Return an experiment of four devices with one quadratic loss each, and one local step."""
    method = name if ":" in name else f"{PARTS}:{name}"
    aggregation = {"kind": kind, "method": method, "options": options or {}} | (aggregation or {})
    training = {"local_steps": 1} | sections.pop("training", {})
    return quadratic(rounds=rounds, aggregation=aggregation, training=training, **sections)


def models(run):
    return np.stack([run.parameters[name].ravel() for name in sorted(run.parameters)])


def loop(experiment, mix):
    """Return the models after rounds of one gradient step and `mix(trained, start, round)`."""
    a, b = (np.concatenate(each) for each in zip(*losses(experiment), strict=True))
    x = np.zeros_like(b)
    for round_ in range(experiment.rounds):
        x = mix(x - ETA * a * (x - b), x, round_)
    return x


@pytest.mark.parametrize(
    "sections", [{"radio": LOSSY}, case({"codec": {"kind": "int8"}}), case({"codec": {"kind": "rotated"}})]
)
def test_gradient_tracking_equals_the_built_in_one(sections):
    """Also in every cost, and in every lost packet."""
    common = {"training": {"local_steps": 3}, "data": {"num_features": 150}, **sections}
    own = rehearse(custom("Tracking", **common))
    built_in = rehearse(
        quadratic(rounds=4, aggregation={"kind": "gossip", "method": "gradient_tracking"}, **common)
    )
    np.testing.assert_allclose(models(own), models(built_in), atol=1e-5)
    assert [own.joules(d) for d in range(4)] == [built_in.joules(d) for d in range(4)]
    assert own.air_s(0) == built_in.air_s(0)


@pytest.mark.parametrize(
    ("options", "sections"),
    [
        ({"copies": 3, "each": True}, {}),
        case({}, {"radio": ANALOG}),
        case({"copies": 3}, {"radio": CLEAR, "codec": {"packet_bytes": 20}}),
    ],
)
def test_messages_of_another_size(options, sections):
    def mix(y, _, round_):
        y[:, round_ % 2 :: 2] = W @ y[:, round_ % 2 :: 2]
        return y

    experiment = custom("Shaped", options, **sections)
    np.testing.assert_allclose(models(rehearse(experiment)), loop(experiment, mix), atol=1e-4)


@pytest.mark.parametrize(("radio", "each"), [(CLEAR, True), case(IDEAL, False), case(ANALOG, False)])
def test_silent_devices_receive_and_nothing_is_lost(radio, each):
    def mix(y, _, round_):
        sends = (np.arange(4) + round_) % 3 == 0
        num_sent[:] += sends
        weights = W * sends * (1 - np.eye(4))
        return y + (weights @ y - weights.sum(1, keepdims=True) * y) / (1 + num_sent[:, None])

    num_sent, experiment = np.zeros(4), custom("Sometimes", {"period": 3, "each": each}, radio=radio)
    run = rehearse(experiment)
    np.testing.assert_allclose(models(run), loop(experiment, mix), atol=1e-4)
    assert run.wall_s < experiment.runtime.liveness_wall_s
    for device, reports in run.reports.items():
        for report in reports:
            assert len(report.links) == 2
            for link in report.links.values():
                assert (link.packets_lost, link.missing) == (0, "")
                assert bool(link.packets_sent) == ((device + report.round) % 3 == 0)


@pytest.mark.parametrize(
    ("kind", "radio"),
    [("gossip", CLEAR), case("gossip", ANALOG), case("server", CLEAR), case("server", ANALOG)],
)
def test_silent_devices_do_not_pay_for_the_radio(kind, radio):
    """With a server, only the downlinks remain."""
    run = rehearse(custom("Sometimes", {"period": 0}, kind=kind, radio=radio, rounds=2))
    links = [link for device in (1, 2, 3) for report in run.reports[device] for link in report.links.values()]
    assert links
    assert not any(link.tx_j for link in links)
    assert any(link.rx_j for link in links) == (kind == "server")
    assert run.joules(1) > 0


@pytest.mark.parametrize(
    ("radio", "upwards"), [(UNICAST, True), case(IDEAL, False), case(ANALOG, False), case(ANALOG, True)]
)
def test_each_neighbour_gets_its_message(radio, upwards):
    heard = (np.tril(W, -1) if upwards else W - np.diag(np.diag(W))) > 0

    def mix(y, *_):
        counts = heard.sum(1, keepdims=True)
        return y + 0.5 * (heard @ y - counts * y) / np.maximum(counts, 1)

    experiment = custom("Addressed", {"upwards": upwards}, radio=radio)
    np.testing.assert_allclose(models(rehearse(experiment)), loop(experiment, mix), atol=1e-3)


@long
@pytest.mark.parametrize("name", ["Sometimes", "Addressed"])
@pytest.mark.parametrize("graph", ["ring", "random_neighbours", "random_pairs"])
def test_results_do_not_depend_on_the_host_and_resume(name, graph):
    options = {"each": True} | ({"upwards": True} if name == "Addressed" else {})
    radio = LOSSY | {"cast": "unicast", "symmetric": graph != "random_neighbours"}
    experiment = custom(name, options, radio=radio, graph={"kind": graph}, codec={"packet_bytes": 20})
    whole = rehearse(experiment, checkpoint_every=2)
    resumed = rehearse(experiment, seed=1, resumes=(whole, 2))
    assert whole.wall_s < experiment.runtime.liveness_wall_s
    np.testing.assert_array_equal(models(whole), models(resumed))
    assert {device: reports[2:] for device, reports in whole.ledgers().items()} == resumed.ledgers()


UNEVEN = {
    "data": {"num_samples": 12, "partition": "quantity"},
    "training": {"device_weights": "samples", "local_steps": 3},
    "aggregation": {"participation": 0.75},
}


@pytest.mark.parametrize(("radio", "each"), [(IDEAL, True), case(CLEAR, False), case(ANALOG, False)])
def test_mixing_on_a_server_is_fedavg(radio, each):
    experiment = custom("Mixing", {"each": each}, kind="server", radio=radio, **UNEVEN)
    assert len({len(a) for a, _ in losses(experiment)}) > 1
    np.testing.assert_allclose(models(rehearse(experiment))[0], plain_loop(experiment), atol=1e-4)


@pytest.mark.parametrize(
    ("name", "options", "radio", "mix"),
    [
        ("Shaped", {"copies": 3}, CLEAR, lambda y, x, k: np.where(np.arange(8) % 2 == k % 2, y.mean(0), x)),
        case("Shaped", {}, ANALOG, lambda y, x, k: np.where(np.arange(8) % 2 == k % 2, y.mean(0), x)),
        case("MajorityVote", {}, ANALOG, lambda y, x, _: x + 0.1 * np.sign(np.sign(y - x).sum(0))),
        case("Biased", {}, IDEAL, lambda y, x, _: 0 * x + y.mean(0) - ETA),
    ],
    ids=["longer", "shorter", "majority vote over the air", "bias"],
)
def test_methods_on_a_server(name, options, radio, mix):
    """Five devices have no ties."""
    experiment = custom(name, options, kind="server", radio=radio, devices=5)
    np.testing.assert_allclose(models(rehearse(experiment)), loop(experiment, mix), atol=1e-4)


@long
def test_a_server_resumes_with_the_state_of_its_method():
    experiment = custom("Sometimes", kind="server", radio=LOSSY, codec={"packet_bytes": 20})
    whole = rehearse(experiment, checkpoint_every=2)
    np.testing.assert_array_equal(models(whole), models(rehearse(experiment, seed=1, resumes=(whole, 2))))


@long
def test_a_server_s_policy_chooses_the_clients():
    def final(method):
        aggregation = {"participation": 0.75, "method": method}
        policy = {"kind": "round_robin"}
        return models(
            rehearse(custom("", kind="server", radio=CLEAR, policy=policy, aggregation=aggregation))
        )[0]

    np.testing.assert_allclose(final(f"{PARTS}:Mixing"), final("mixing"), atol=1e-6)


@long
def test_gradient_tracking_in_a_script(monkeypatch):
    monkeypatch.setattr("node.lifecycle.stages.with_custom_components_from_disk", lambda welcome, _: welcome)

    def script(device):
        model = torch.nn.Linear(3, 2, bias=False)
        torch.nn.init.zeros_(model.weight)
        optimiser = torch.optim.SGD(model.parameters(), 0.02)
        with hearsay.join(model, optimiser) as peer:
            for _ in range(8):
                optimiser.zero_grad()
                (model(torch.full((3,), 1.0 + device)) - 1).square().sum().backward()
                optimiser.step()
                peer.step()

    own, built_in = (
        rehearse(scripted(devices=4, aggregation={"method": method}, radio=CLEAR), script=script)
        for method in (f"{PARTS}:Tracking", "gradient_tracking")
    )
    assert own.rounds(0) == 4
    np.testing.assert_allclose(models(own), models(built_in), atol=1e-6)
    assert own.joules(1) == built_in.joules(1)


@long
@pytest.mark.parametrize("options", [{"parts": 10}, {"parts": 1, "copies": 3}], ids=["shorter", "longer"])
@pytest.mark.parametrize(
    ("kind", "radio"),
    [
        ("gossip", CLEAR),
        ("gossip", ANALOG),
        ("server", CLEAR | {"arq": "selective_repeat"}),
        ("server", CLEAR | {"access": "csma"}),
        ("server", ANALOG),
    ],
)
def test_plan_has_the_costs_of_the_ledger(kind, radio, options):
    sections = {"data": {"num_features": 2000}, "device": {"cycles_per_sample": 1e3}}
    experiment = custom("Shaped", options, kind=kind, radio=radio, training={"batch_size": 1}, **sections)
    plan, run = make_plan(experiment, describer=describe), rehearse(experiment)
    assert plan.run.joules == pytest.approx(sum(map(run.joules, range(4))), rel=0.1)
    assert plan.run.air_s == pytest.approx(max(map(run.air_s, range(4))), rel=0.1)


def test_plan_of_an_optional_message_is_a_bound():
    experiment = custom("Sometimes", radio=CLEAR, training={"batch_size": 1})
    assert any("upper bounds" in line for line in make_plan(experiment, describer=describe).warnings)


def test_memory_follows_the_message():
    def device_bytes(copies):
        experiment = custom("Shaped", {"parts": 1, "copies": copies})
        return footprint(experiment, survey(experiment)).device_bytes[0]

    vector_bytes, frames = 4 * 8, 2 + 2 * 2
    assert device_bytes(3) - device_bytes(1) >= 2 * vector_bytes * (frames + 2)


@pytest.mark.parametrize(
    ("name", "options", "sections", "remedy"),
    [
        ("Addressed", {}, {"radio": CLEAR}, "radio.cast = unicast"),
        ("Addressed", {}, {"kind": "server"}, "aggregation.kind = gossip"),
        ("Addressed", {}, {"codec": {"kind": "rotated"}}, "codec.kind = float32"),
        ("Mixing", {"each": True}, {"radio": ANALOG}, "reads_each = False"),
        ("Sometimes", {}, {"radio": CLEAR | {"access": "csma"}}, "radio.access = tdma"),
        ("Sometimes", {}, {"aggregation": {"staleness_rounds": 1}}, "staleness_rounds = 0"),
    ],
)
def test_declarations_are_refused_with_a_remedy(name, options, sections, remedy):
    with pytest.raises(BadInput, match=f"custom_methods:{name}.*{remedy}"):
        describe(custom(name, options, **sections))


def test_running_statistics_are_not_rounded_unnoticed():
    sections = {"model": {"kind": f"{PARTS}:normalised"}, "aggregation": {"method": f"{PARTS}:Tracking"}}
    assert describe(experiment_of(**sections)).method.num_vectors == 2
    with pytest.raises(BadInput, match=r"running statistics.*codec\.kind = float32"):
        describe(experiment_of(**sections, codec={"kind": "int8"}))


BROKEN = """\
import hearsay

class Broken(hearsay.Method):
    def __init__(self, spec, message): self.spec, self.returned = spec, message
    def message_spec(self, n): return eval(self.spec, {"Spec": hearsay.MessageSpec, "n": n})
    def message(self, x, step): return eval(self.returned, {"x": x, "step": step})
    def update_(self, x, answers, step): answers.mix_(x, 1)
"""


@pytest.mark.parametrize(
    ("spec", "message", "error"),
    [
        ("(2, n)", "x", "return a hearsay.MessageSpec"),
        ("Spec(n / 2)", "x", "declares the shape 25.0"),
        ("Spec((0, n))", "x", r"declares the shape \(0, 50\)"),
        ("Spec(2**40)", "x", "product of at most"),
        ("Spec((2, n))", "x.repeat(2)", r"is \(100,\); expected a tensor of shape \(2, 50\)"),
        ("Spec((2, n))", "x.repeat(2, 1)", r"mix_ gets the shape \(50,\)"),
        ("Spec()", "None", "NoneType.*message_spec"),
        ("Spec(per_neighbour=True)", "x", "return a dict"),
        ("Spec(per_neighbour=True)", "{7: x}", "round 0, device 0 has a message for 7.* 1, 2, 3"),
        ("Spec(per_neighbour=True)", "{1: x}", "no message for device 2"),
        ("Spec(per_neighbour=True, optional=True)", "{1: x[1:]}", r"for device 1 is \(49,\)"),
    ],
)
def test_broken_declarations(tmp_path, spec, message, error):
    (tmp_path / "declared.py").write_text(BROKEN)
    with pytest.raises(BadInput, match=error):
        testing.check_method(f"{tmp_path}/declared.py:Broken", {"spec": spec, "message": message})


@pytest.mark.parametrize(
    ("part", "arguments"),
    [
        (f"{PARTS}:Tracking", {}),
        (f"{PARTS}:Shaped", {"server": True}),
        (f"{PAPERS}/event_triggered.py:EventTriggered", {}),
        (f"{PAPERS}/relaysum.py:RelaySum", {"links": [(0, 1), (1, 2), (2, 3)]}),
    ],
    ids=["two vectors", "server", "optional", "per neighbour"],
)
def test_contract_is_kept(part, arguments):
    testing.check_method(part, **arguments)


@pytest.mark.parametrize("server", [False, True])
def test_a_method_that_never_sends_breaks_the_contract(server):
    with pytest.raises(AssertionError, match="no closer"):
        testing.check_method(f"{PARTS}:Sometimes", {"period": 0}, server=server)


ALTERNATING = """
import hearsay

class Halves(hearsay.Method):
    next_step = 0

    def message_spec(self, num_values):
        return hearsay.MessageSpec(shape=num_values // 2)

    def message(self, x, step):
        assert step.number == self.next_step, "the second step is missing"
        return x.chunk(2)[step.number]

    def update_(self, x, answers, step):
        answers.mix_(x.chunk(2)[step.number], step.size)
        self.next_step = 1 - step.number
"""


def test_contract_of_a_method_with_alternating_steps(tmp_path):
    (tmp_path / "alternating.py").write_text(ALTERNATING)
    part = f"{tmp_path}/alternating.py:Halves"
    testing.check_method(part, gossip_steps=2)
    with pytest.warns(UserWarning, match="needs aggregation.gossip_steps = 2"):
        testing.check_method(part)
    with pytest.raises(AssertionError, match="second step is missing"):
        testing.check_method(part, gossip_steps=1)
