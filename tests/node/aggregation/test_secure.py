"""Secure sums give the results of plain means, and refuse what they cannot hide."""

import math
import re
import tomllib
from types import SimpleNamespace

import numpy as np
import pytest
import torch

from hearsay import join
from hearsay.callbacks.base import BaseCallback
from hearsay.planning.plan import make_plan
from hearsay.scaffold.table import table_experiment
from node.aggregation.secure.ledger import SumLedger, digest_of
from node.aggregation.secure.masks import NO_SHARE, Masks, add_shares, largest_value, mean_of
from node.commands.describe import describe
from node.peers.neighbours import NOTHING, Stamp
from node.rounds.averager import Averager
from protocol.errors import BadInput, PolicyRefusal, RunError
from protocol.experiment.files.resolve import parse
from protocol.experiment.site_policy.checks import check_settings
from protocol.experiment.site_policy.policy import SitePolicy
from protocol.wire.frame import Kind
from protocol.wire.notice import Notice, Position, Status
from tests.simulation.plan import merged
from tests.support.rehearsal import experiment_of, rehearse, scripted
from tests.support.scripts import all_warnings, flat, seeded_mlp, train

PLAIN = {
    "graph": {"kind": "complete"},
    "radio": {"kind": "ideal"},
    "runtime": {"site_files": "local"},
    "aggregation": {"correction": "none"},
}
SECURE = merged(PLAIN, {"aggregation": {"secure": True}})
FLOAT64 = np.dtype("<f8")


def shares_of(values):
    masks = [Masks(device) for device in range(len(values))]
    for one in masks:
        one.agree({device: other.public_key for device, other in enumerate(masks)})
    return [one.hide(own, counts=True) for one, own in zip(masks, values, strict=True)]


def test_masks_cancel_up_to_the_largest_values_and_only_among_all_members():
    values = np.random.default_rng(0).normal(size=(3, 40_000))
    values[:, :2] = np.nextafter(largest_value(3), 0) * np.array([1, -1])
    a, b, c = shares_of(values)
    mean = mean_of(add_shares(add_shares(a, b), c), 3, FLOAT64).view(FLOAT64)
    np.testing.assert_allclose(mean, values.mean(axis=0), rtol=1e-15, atol=2.0**-33)
    other_c = shares_of(values)[2]
    for total in (add_shares(a, b), add_shares(add_shares(a, b), other_c), add_shares(a, NO_SHARE)):
        assert all(mean_of(total, num_members, FLOAT64) is NO_SHARE for num_members in (2, 3))


def test_the_ledger_outlasts_a_process_and_a_cut_line(tmp_path):
    assert SumLedger.open(tmp_path).admit("a", 4, [0, 1, 2], are_all=False)
    with (tmp_path / "sums.txt").open("a") as file:
        file.write("\nb 5")
    ledger = SumLedger.open(tmp_path)
    assert (ledger.is_repeated("a", 4), ledger.is_repeated("a", 5)) == (True, False)
    assert not ledger.admit("a", 5, [0, 1, 2, 3], are_all=True)
    assert ledger.admit("a", 4, [2, 1, 0], are_all=False)
    unwritable = SumLedger.open(tmp_path / "missing")
    assert [unwritable.admit("c", 0, [0, 1, 2], are_all=are_all) for are_all in (False, True)] == [
        False,
        True,
    ]


@pytest.mark.parametrize(
    "changes",
    [
        {"transport": {"bucket_bytes": 64}},
        {"training": {"device_weights": "samples"}, "data": {"partition": "dirichlet"}},
        {"aggregation": {"correction": "outer", "outer_nesterov": True}},
        {"aggregation": {"correction": "quasi_global"}},
        {"aggregation": {"final_average": True}, "validation": {"fraction": 0.3}},
        {"training": {"local_wall_s": 1000}},
        {"privacy": {"noise_multiplier": 1.0, "secret": False}, "training": {"batch_size": 8}},
    ],
    ids=lambda changes: "-".join(key for section in changes.values() for key in section),
)
def test_a_secure_run_equals_the_plain_one(changes):
    plain, secure = (rehearse(experiment_of(**merged(base, changes))) for base in (PLAIN, SECURE))
    assert len({x.tobytes() for x in secure.parameters.values()}) == 1
    for name, x in plain.parameters.items():
        np.testing.assert_allclose(secure.parameters[name], x, atol=2e-6)
    assert secure.done[0].best_round == plain.done[0].best_round
    assert all_warnings(secure) == all_warnings(plain)


def test_a_sparse_graph_gives_the_same_bits_and_the_traffic_of_the_plan():
    sizes = {"model": {"hidden": [2000]}, "rounds": 2, "codec": {"packet_bytes": 512}}
    experiments = [
        experiment_of(**SECURE | sizes | {"graph": {"kind": kind}}) for kind in ("complete", "ring")
    ]
    complete, ring = map(rehearse, experiments)
    np.testing.assert_equal(ring.parameters, complete.parameters)
    plan = make_plan(experiments[1], describer=describe)
    reports = [reports[1] for reports in ring.reports.values()]
    assert sum(one.bytes_sent for one in reports) == pytest.approx(plan.secure_sum_bytes, rel=0.005)
    num_packets = sum(link.packets_sent for one in reports for link in one.links.values())
    assert 512 * num_packets == pytest.approx(plan.secure_sum_bytes, rel=0.01)
    assert (plan.theory, plan.aggregation, plan.spectral_gap) == (None, None, None)


def run_scripts(base, finish=lambda *_: None, num_steps=(4, 4, 4), **changes):
    models, results = {}, {}

    def script(device):
        model = models[device] = seeded_mlp(0)
        optimiser = torch.optim.SGD(model.parameters(), lr=0.1)
        with join(model, optimiser, num_samples=10 * (1 + device)) as peer:
            train(peer, model, optimiser, device, range(num_steps[device]))
            results[device] = finish(peer, model, device)

    run = rehearse(scripted(**merged(base, changes)), script=script)
    return run, [flat(models[device]) for device in range(3)], results


def test_scripts_with_weights_and_calls_equal_plain_ones():
    def finish(peer, _model, device):
        peer.average(exact=True)
        return peer.mean(10.0**device)

    changes = {"training": {"device_weights": "samples"}, "aggregation": {"correction": "outer"}}
    (_, plain, _), (run, secure, means) = (
        run_scripts(base, finish, (5, 5, 5), **changes) for base in (PLAIN, SECURE)
    )
    torch.testing.assert_close(secure, plain, atol=2e-6, rtol=0)
    assert means == dict.fromkeys(range(3), 37.0)
    assert not [line for line in all_warnings(run) if "secure" in line]


def test_updates_of_too_few_scripts_are_discarded():
    _, expected, _ = run_scripts(SECURE)
    run, models, _ = run_scripts(SECURE, num_steps=(4, 6, 6))
    assert all(torch.equal(model[:30], expected[0][:30]) for model in models)
    assert any("only 2 devices had trained" in line for line in all_warnings(run))


def test_a_mean_of_too_few_scripts_has_no_result():
    run, _, means = run_scripts(SECURE, lambda peer, _, device: peer.mean(5.0) if device else math.nan)
    assert all(map(math.isnan, means.values()))
    assert any("a secure mean needs 3 devices" in line for line in all_warnings(run))


def test_weights_that_one_script_loads_reach_no_other(monkeypatch):
    donated = []
    end = Averager.end

    def donate(averager, *arguments, **options):
        averager.membership.send_parameters = lambda whole, *_: donated.append(whole().read(0).tobytes())
        end(averager, *arguments, **options)

    def load(_peer, model, device):
        if device == 0:
            model[0].weight.data.fill_(7.0)

    monkeypatch.setattr(Averager, "end", donate)
    run, models, _ = run_scripts(SECURE, load, aggregation={"final_average": True})
    assert [bool(model[:24].max() > 2) for model in models] == [True, False, False]
    assert len(donated) == 3
    assert len(set(donated)) == 1
    assert any("fewer had loaded other weights" in line for line in all_warnings(run))


def test_a_script_sends_no_sketch_of_weights_that_it_has_loaded():
    def script(device):
        model = seeded_mlp(0)
        optimiser = torch.optim.SGD(model.parameters(), lr=0.1)
        with join(model, optimiser) as peer:
            model.load_state_dict(seeded_mlp(1 + device).state_dict())
            train(peer, model, optimiser, device, range(2))

    run = rehearse(scripted(**SECURE), script=script)
    records = [
        bytes(payload) for said in run.said.values() for *_, payload in said if b"loaded" in bytes(payload)
    ]
    assert records
    assert all(b'"loaded":[]' in record for record in records)


def test_means_of_large_numbers_equal_plain_ones():
    """The squared errors of prices, summed over the validation rows, are far beyond one integer."""
    numbers = [
        (4e13, -2.5e12, 0.125),
        (3.8e26, 3.8e26, 3.8e26),
        (2.0**27, -(2.0**27) - 1, 1e9),
        (-0.1, 0.2, 0.3),
    ]
    _, _, means = run_scripts(SECURE, lambda peer, _, device: [peer.mean(one[device]) for one in numbers])
    assert means[0] == means[1] == means[2]
    assert means[0] == pytest.approx([sum(one) / 3 for one in numbers], rel=1e-14, abs=2.0**-32)


def test_loaded_weights_are_not_averaged_again_over_other_devices():
    def load(peer, model, device):
        model[0].weight.data.fill_(device)
        peer.average(exact=True)
        first = model[0].weight[0, 0].item()
        model.load_state_dict(seeded_mlp(device).state_dict())
        if device == 0:  # as if a fourth device had taken part in an earlier attempt
            sums = peer._rounds._averager.collective
            peer._rounds._model.gather_(trained=False)
            sums.ledger.admit(digest_of(sums.x), 2, range(4), are_all=True)
        peer.average(exact=True)
        return first, torch.equal(model[0].weight, seeded_mlp(device)[0].weight)

    run, _, results = run_scripts(SECURE, load)
    assert results == dict.fromkeys(range(3), (1.0, True))
    assert any("averaged with those of other devices before" in line for line in all_warnings(run))


def test_the_ledger_is_on_the_disk_before_an_update_is_masked(tmp_path, monkeypatch):
    flushed = []
    monkeypatch.setattr("os.fsync", lambda _: flushed.append((tmp_path / "sums.txt").read_text()))
    SumLedger.open(tmp_path).admit("a", 4, [0, 1, 2], are_all=False)
    assert flushed == ["\na 4 0,1,2"]


def test_a_callback_goes_on_comparing_metrics_after_a_mean_without_a_result():
    means = iter([0.0, 0.9, math.nan, 0.0, 0.7])
    callback = BaseCallback()
    callback.peer = SimpleNamespace(mean=lambda _: next(means))
    callback._agrees = True
    assert [callback._agree({"loss": 0.5})["loss"] for _ in range(3)] == [0.9, 0.9, 0.7]


@pytest.mark.parametrize("factor", [math.nan, math.inf, -1.01])
@pytest.mark.parametrize(("place", "limit"), [("model", 3.58e8), ("mean", 4.13e26)])
def test_a_value_that_does_not_fit_is_an_error(place, limit, factor):
    value = factor * limit

    def finish(peer, model, _device):
        if place == "mean":
            peer.mean(value)
        model[3].bias.data[0] = value
        peer.step()
        peer.step()

    with pytest.raises(RunError, match=re.escape(f"is not finite, or beyond the limit of {limit:.3g}")):
        run_scripts(SECURE, finish)


def test_optimiser_state_is_refused():
    def script(_device):
        model = seeded_mlp(0)
        join(model, torch.optim.Adam(model.parameters()), optimiser_state=["exp_avg"])

    with pytest.raises(BadInput, match=r"optimiser_state cannot be combined with aggregation\.secure"):
        rehearse(scripted(**SECURE), script=script)


@pytest.mark.parametrize(
    "send",
    [
        lambda peers, _: peers.send(peers.neighbours, Kind.PARAMETERS, NOTHING, Stamp(0.0)),
        lambda peers, x: peers.send_notice(peers.neighbours, Notice(Position(0), Status.WAITING, model=x)),
    ],
    ids=["frame", "average"],
)
def test_no_code_path_can_send_plain_values(monkeypatch, send):
    monkeypatch.setattr(Averager, "end_round", lambda self, *_: send(self.peers, self.model.x.detach()))
    with pytest.raises(RunError, match="was about to leave this device"):
        rehearse(experiment_of(**SECURE))


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("devices", 2),
        ("runtime.site_files", "coordinator"),
        ("runtime.start_devices", 3),
        ("runtime.round_deadline_wall_s", 5),
        ("radio.kind", "digital"),
        ("radio.kind", "analog"),
        ("codec.kind", "int8"),
        ("codec.parameters", "turns"),
        ("graph.kind", "random_pairs"),
        ("graph.sleep_share", 0.1),
        ("policy.kind", "random"),
        ("transport.kind", "nccl"),
        ("budget.joules", 5),
        ("training.local_steps", 0),
        ("training.local_steps", "adaptive"),
        ("training.evaluate", "mean"),
        ("training.calibration_rounds", 1),
        *(("aggregation.kind", kind) for kind in ("tree", "ring", "auto", "server")),
        *(("aggregation.method", method) for method in ("gradient_tracking", "push_sum", "sparseloco")),
        ("aggregation.correction", "exact_diffusion"),
        ("aggregation.rule", "median"),
        ("aggregation.step", 0.5),
        ("aggregation.step_decay_rounds", 5),
        ("aggregation.gossip_steps", 2),
        ("aggregation.staleness_rounds", 1),
        ("aggregation.overlap_steps", 1),
        ("aggregation.round_deadline_air_s", 1),
        ("attack", [{"kind": "sign_flip", "devices": [1]}]),
        ("fault", [{"kind": "mute", "devices": [1], "round": 1}]),
    ],
)
def test_what_cannot_work_is_refused_by_name(key, value):
    section, _, name = key.partition(".")
    with pytest.raises(BadInput) as refused:
        parse(merged(SECURE | {"devices": 4}, {section: {name: value} if name else value}), source="")
    lines = getattr(refused.value, "errors", [str(refused.value)])
    causes = ("aggregation.secure", "runtime.site_files")
    assert any(key in line and any(cause in line for cause in causes) for line in lines), lines


@pytest.mark.parametrize("rules", [{"require": {"aggregation.secure": True}}, {"min_sites": 4}])
def test_a_policy_can_require_secure_sums(rules):
    policy = SitePolicy(**rules)
    check_settings(policy, experiment_of(**SECURE))
    check_settings(policy, experiment_of(**SECURE, rounds=0, model={"start_from": "earlier"}))
    with pytest.raises(PolicyRefusal, match=r"aggregation\.secure"):
        check_settings(policy, experiment_of(**PLAIN))


@pytest.mark.parametrize("name", ["site-{device}.csv", "site-0.csv"])
def test_init_writes_a_secure_experiment(tmp_path, monkeypatch, name):
    monkeypatch.setattr("hearsay.scaffold.table.describe", describe)
    for site in range(3):
        rows = "".join(f"{(7 * row + site) % 50},{'ab'[row % 2]}\n" for row in range(200))
        (tmp_path / f"site-{site}.csv").write_text(f"age,outcome\n{rows}")
    text, _ = table_experiment(tmp_path / name, "outcome", ["aggregation.secure=true"], tmp_path)
    experiment = parse(tomllib.loads(text), source="")
    assert experiment.aggregation.is_secure
    assert experiment.validation.is_on
