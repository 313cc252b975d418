"""Scripts that a server, a policy or sleep lets rest for whole rounds, or for a part of one."""

import copy
import io
from contextvars import Context
from functools import partial

import numpy as np
import pytest
import torch
from torch.nn.functional import cross_entropy

from hearsay import join, shard
from node.script.shard_record import Position
from node.script.step_hooks import AFTER_STEP, BEFORE_STEP
from protocol.errors import BadInput
from protocol.experiment.sharding import Sharding
from tests.support.policies import POLICIES
from tests.support.rehearsal import rehearse, scripted
from tests.support.scripts import (
    all_warnings,
    assert_equals_built_in_trainer,
    batch_of,
    flat,
    seeded_mlp,
    train,
)

assert_equal = partial(torch.testing.assert_close, atol=0, rtol=0)


def server(**aggregation):
    return {"aggregation": {"kind": "server"} | aggregation}


HALF = server(participation=0.5)
IDEAL = {"radio": {"kind": "ideal"}}
SLOW = {"devices": 4, "device": {"cpu_hz": [1e9, 1e9, 1e9, 1e7], "cycles_per_sample": 1e5}}
DEADLINE = server(round_deadline_air_s=0.1) | SLOW
FEDBUFF = server(participation=0.5, staleness_rounds=3) | SLOW
SLEEP = {"graph": {"sleep_share": 0.4}}
COMPRESSED = {"codec": {"kind": "rotated", "packet_bytes": 80}, "radio": {"cast": "unicast"}}
ROUND_ROBIN = {"policy": {"kind": "round_robin"}}
RESTLESS = {"policy": {"kind": f"{POLICIES}:restless", "options": {"private": True}}}
ONE_STEP = {"policy": {"kind": f"{POLICIES}:fixed", "options": {"local_steps": 1, "cpu_hz": 5e8}}}
MOMENTUM = {"training": {"momentum": 0.5}}
BATCH_NORM = {"model": {"kind": "tests.support.scripts:with_batch_norm"}}
# After its last step, a script has already received the model of a policy's next round. The final average
# removes that difference, and shows that this downlink is not charged.
CONFIGURATIONS = {
    "sampling": HALF | MOMENTUM | BATCH_NORM,
    "final average": server(participation=0.5, final_average=True) | IDEAL,
    "scaffold": server(participation=0.5, correction="scaffold"),
    "outer step": server(participation=0.5, correction="outer") | COMPRESSED,
    "analog": HALF | {"radio": {"kind": "analog"}},
    "clusters": server(participation=0.5, clusters=2),
    "base station": server(server_trains=False) | {"training": {"device_weights": "samples"}},
    "deadline": DEADLINE | MOMENTUM,
    "fedbuff": FEDBUFF,
    "sleep": SLEEP | MOMENTUM,
    "sleep with push-sum": SLEEP | {"aggregation": {"method": "push_sum"}},
    "gossip policy": RESTLESS | MOMENTUM,
    "fewer and slower steps": ONE_STEP | BATCH_NORM,
    "round robin": server(participation=0.5, final_average=True) | ROUND_ROBIN | COMPRESSED,
    "best channel": server(participation=0.5, server_trains=False, final_average=True)
    | {"policy": {"kind": "best_channel"}},
    "server policy": server(correction="scaffold", final_average=True) | RESTLESS,
}


@pytest.mark.parametrize("name", CONFIGURATIONS)
def test_parameters_losses_joules_and_simulated_time_equal_those_of_the_built_in_trainer(name):
    run = assert_equals_built_in_trainer(CONFIGURATIONS[name])
    assert any(report.local_steps < 2 for reports in run.reports.values() for report in reports)
    assert not all_warnings(run)


def step_in_some_way(way, model, optimiser, scaler, batch):
    def closure():
        model.zero_grad()
        loss = cross_entropy(model(batch[0].to(model[0].weight.dtype)), batch[1])
        scaler.scale(loss).backward()
        return loss

    if way in ("closure", "lbfgs"):
        return optimiser.step(closure)
    loss = closure()
    if way == "manual":
        for parameter in model.parameters():
            parameter.data -= 0.05 * parameter.grad
    else:
        scaler.step(optimiser)
        scaler.update()
    return loss


@pytest.mark.parametrize(
    ("way", "sections"),
    [
        ("adamw", HALF | {"model": {"local": ["BatchNorm*"]}, "device": {"cycles_per_sample": 1e4}}),
        ("closure", SLEEP),
        ("lbfgs", HALF),
        ("scaler", ONE_STEP),
        ("fused scaler", HALF),
        ("not joined", HALF),
        ("manual", HALF),
        ("manual", ONE_STEP),
        ("float64", HALF | ROUND_ROBIN),
    ],
)
def test_computing_while_resting_leaves_model_and_optimiser_as_skipping_does(way, sections):
    def run(*, skips):
        def script(device):
            model = seeded_mlp(0).to(torch.float64 if way == "float64" else torch.float32)
            optimiser = torch.optim.AdamW(model.parameters(), 0.05, weight_decay=0.1, fused="fused" in way)
            if way == "lbfgs":
                optimiser = torch.optim.LBFGS(model.parameters(), 0.05, max_iter=2)
            scaler = torch.amp.GradScaler("cpu", enabled="scaler" in way)
            with join(model, None if way in ("manual", "not joined") else optimiser) as peer:
                for step in range(11):
                    loss = None
                    if peer.trains or not skips:
                        loss = step_in_some_way(way, model, optimiser, scaler, batch_of(device, step))
                        assert model[0].weight.grad is not None
                    peer.step(loss)
            moments = {} if way == "lbfgs" else optimiser.state_dict()["state"]  # it counts its closures
            states[device] = model.state_dict(), moments

        states = {}
        done = rehearse(scripted(devices=2, **sections), script=script)
        assert not all_warnings(done)
        return states, [(one.loss, one.local_steps, one.cost) for one in done.reports[1]]

    hooks = {*BEFORE_STEP.hooks, *AFTER_STEP.hooks}
    states, reports = run(skips=False)
    expected_states, expected_reports = run(skips=True)
    assert_equal(states, expected_states)
    assert reports == expected_reports
    assert {*BEFORE_STEP.hooks, *AFTER_STEP.hooks} <= hooks


def adam(model):
    return torch.optim.Adam(model.parameters(), 0.05)


@pytest.mark.parametrize(
    "sections",
    [
        HALF,
        DEADLINE,
        FEDBUFF,
        SLEEP,
        ONE_STEP,
        HALF | ROUND_ROBIN | COMPRESSED,
        DEADLINE | ROUND_ROBIN,
        server() | RESTLESS,
    ],
    ids=[
        "sampling",
        "deadline",
        "fedbuff",
        "sleep",
        "fewer steps",
        "round robin",
        "late client",
        "server policy",
    ],
)
def test_checkpoints_within_and_between_rounds_continue_with_the_same_bits(sections):
    saved = {}

    def script(first_step, device):
        model = seeded_mlp(device + first_step)
        optimiser = adam(model)
        with join(model, optimiser) as peer:
            parts = peer, model, optimiser
            if first_step:
                for part, state in zip(parts, torch.load(io.BytesIO(saved[device, first_step])), strict=True):
                    part.load_state_dict(state)
            for step in range(first_step, 12):
                train(peer, model, optimiser, device, [step])
                if step == 5:
                    peer.average(exact=True)
                if not first_step and step + 1 in first_steps:
                    torch.save([part.state_dict() for part in parts], file := io.BytesIO())
                    saved[device, step + 1] = file.getvalue()
        models[first_step, device] = [*model.parameters(), model[1].running_var]

    first_steps = 1, 5, 6
    models = {}
    experiment = scripted(local_steps=3, **sections)
    whole = rehearse(experiment, script=partial(script, 0))
    for first_step in first_steps:
        resumed = rehearse(experiment, script=partial(script, first_step))
        assert not all_warnings(resumed)
        for device, reports in resumed.reports.items():
            assert_equal(models[first_step, device], models[0, device])
            for one, wanted in zip(reports, whole.reports[device][first_step // 3 :], strict=True):
                assert (one.loss, one.cost) == (wanted.loss, wanted.cost)


def test_the_state_of_another_device_is_refused():
    states = {}

    def script(device):
        with join(seeded_mlp(0)) as peer:
            states[device] = peer.state_dict()
            peer.mean(0)
            peer.load_state_dict(states[1 - device])

    with pytest.raises(BadInput, match="devices rest in different rounds"):
        rehearse(scripted(devices=2, **HALF), script=script)


def test_a_checkpoint_with_fewer_local_steps_causes_no_rest():
    states = {}

    def script(device):
        with join(model := seeded_mlp(0), optimiser := adam(model)) as peer:
            peer.load_state_dict(states.get(device, {}))
            train(peer, model, optimiser, device, range(4))
            states[device] = peer.state_dict()

    rehearse(scripted(devices=2), script=script)
    assert [
        one.local_steps for one in rehearse(scripted(devices=2, local_steps=4), script=script).reports[0]
    ] == [4]


@pytest.mark.parametrize("skips", [False, True])
@pytest.mark.parametrize("sections", [{}, ROUND_ROBIN | COMPRESSED], ids=["sampling", "policy"])
def test_weights_that_are_loaded_after_join_are_the_start_of_resting_devices_too(sections, skips):
    def script(first_seed, device):
        model = seeded_mlp(first_seed)[::3]
        with join(model, optimiser := adam(model)) as peer:
            model.load_state_dict(seeded_mlp(1)[::3].state_dict())
            for step in range(6):
                if peer.trains or not skips:
                    train(peer, model, optimiser, device, [step])
                else:
                    peer.step()

    experiment = scripted(**server(participation=0.5, server_trains=False), **sections)
    late, early = (rehearse(experiment, script=partial(script, seed)) for seed in range(2))
    np.testing.assert_equal(late.parameters, early.parameters)
    assert late.joules(0) == early.joules(0)
    assert not all_warnings(late)


def test_local_statistics_that_are_loaded_during_a_rest_are_kept():
    def script(device):
        with join(model := seeded_mlp(0), optimiser := adam(model)) as peer:
            model.load_state_dict(model.state_dict() | {"1.num_batches_tracked": torch.tensor(100)})
            peer.step()
        assert model[1].num_batches_tracked == 100
        assert not optimiser.state

    rehearse(scripted(devices=2, **HALF), script=script)


@pytest.mark.parametrize("sections", [{}, ROUND_ROBIN], ids=["sampling", "policy"])
def test_clients_log_only_the_servers_model_and_an_exact_average_gives_it_to_all(sections):
    def script(device):
        model = seeded_mlp(device).double()  # its tensors are copied into x and back
        with join(model, optimiser := adam(model)) as peer:
            for round_ in range(5):
                train(peer, model, optimiser, device, [round_])
                peer.log(weight=model[0].weight[0, 0], loss=7)
            peer.average(exact=True)
            peer.log(final=model[0].weight[0, 0])

    run = rehearse(scripted(devices=4, local_steps=1, **HALF, **IDEAL, **sections), script=script)
    of_server = [one.metrics["weight"] for one in run.reports[0]]
    for device in range(1, 4):
        reports = run.reports[device]
        for one, following, weight in zip(reports, reports[1:], of_server, strict=False):
            assert one.metrics == ({"weight": weight} if following.local_steps else {})
            assert one.loss == (7 if one.local_steps else None)
        assert reports[-1].metrics["final"] == of_server[-1]


@pytest.mark.parametrize("sections", [{}, ROUND_ROBIN], ids=["plain", "policy"])
def test_a_collective_call_does_not_use_up_the_deadline(sections):
    def script(num_calls, device):
        with join(model := seeded_mlp(0), optimiser := adam(model)) as peer:
            train(peer, model, optimiser, device, range(2))
            for _ in range(num_calls):
                peer.average(exact=True)
            train(peer, model, optimiser, device, range(2))

    def duration_air_s(run):
        return run.air_s(0) - run.reports[0][0].cost.air_s

    sections = sections | {"devices": 2, "device": {"cycles_per_sample": 1}}
    free = rehearse(scripted(**server(), **sections), script=partial(script, 1))
    deadline_air_s = 2 * duration_air_s(free)
    run = rehearse(
        scripted(**server(round_deadline_air_s=deadline_air_s), **sections), script=partial(script, 10)
    )
    assert run.reports[0][0].cost.air_s > 2 * deadline_air_s
    assert 0 < duration_air_s(run) < deadline_air_s
    np.testing.assert_equal(run.parameters, free.parameters)


@pytest.mark.parametrize("more", [{}, {"participation": 0.5, "staleness_rounds": 2}, None], ids=str)
def test_a_base_station_without_a_loop_serves_until_the_longest_one_ends(more):
    def script(device):
        with join(model := seeded_mlp(0), optimiser := adam(model)) as peer:
            train(peer, model, optimiser, device, range(4 * device))

    sections = server(server_trains=False, **more or {}) | (ROUND_ROBIN if more is None else {})
    run = rehearse(scripted(**sections), script=script)
    assert run.rounds(0) == 4
    assert not run.reports[2][-1].links[0].missing
    assert not all_warnings(run)


def test_a_device_that_is_never_chosen_gets_no_warning():
    def script(device):
        with join(model := seeded_mlp(0), optimiser := adam(model)) as peer:
            train(peer, model, optimiser, device, range(24))

    policy = {"kind": f"{POLICIES}:fixed", "options": {"resting": [1]}}
    run = rehearse(scripted(devices=2, local_steps=8, policy=policy), script=script)
    assert not any(one.local_steps for one in run.reports[1])
    assert not all_warnings(run)


@pytest.mark.parametrize("sections", [{}, ROUND_ROBIN], ids=["sampling", "policy"])
def test_the_best_model_that_a_resting_script_restores_is_saved(sections):
    def script(device):
        with join(model := seeded_mlp(0), optimiser := adam(model)) as peer:
            train(peer, model, optimiser, device, range(4))
            peer.average(exact=True)
            best = copy.deepcopy(model)
            train(peer, model, optimiser, device, range(7 + 2 * device))
            model.load_state_dict(best.state_dict())
        assert_equal(flat(model), flat(best))

    assert not all_warnings(rehearse(scripted(**HALF, **sections), script=script))


def test_counted_operations_leave_out_a_rest():
    def script(device):
        with join(model := seeded_mlp(0), optimiser := adam(model)) as peer:
            train(peer, model, optimiser, device, range(6))

    def compute_j(local_steps):
        policy = {"kind": f"{POLICIES}:fixed", "options": {"local_steps": local_steps}}
        run = rehearse(
            scripted(devices=1, policy=policy, device={"cycles_per_sample": "auto"}), script=script
        )
        return sum(one.cost.compute_j for one in run.reports[0])

    assert compute_j(2) / compute_j(1) == pytest.approx(2)


@pytest.mark.parametrize("contiguous", [False, True])
def test_the_clients_of_a_base_station_share_all_samples(contiguous, monkeypatch):
    def part(device):
        position = Position(device, Sharding.of(scripted(**server(server_trains=False))))
        monkeypatch.setattr("hearsay.shards.calls.find_position", lambda *_: position)
        return Context().run(shard, list(range(10)), contiguous=contiguous)

    assert sorted(part(1) + part(2)) == list(range(10))
    assert part(0) == part(1)


def test_clients_whose_loops_have_ended_do_not_crowd_others_out_of_the_buffer():
    def script(device):
        with join(model := seeded_mlp(0), optimiser := adam(model)) as peer:
            train(peer, model, optimiser, device, range(16 if device == 3 else 4))

    sections = FEDBUFF | {"device": {"cycles_per_sample": 1e8}}
    run = rehearse(scripted(**sections), script=script)
    assert [one.local_steps for one in run.reports[3][4:]] == [2] * 4
    assert not any(link.missing for one in run.reports[0] for link in one.links.values())
    assert not all_warnings(run)


def assert_resumes(sections, first_step, seeds):
    """Compare resumed runs with a whole one. Both call `peer.mean` at the start, as in the guide."""
    saved = {}

    def script(begin, device):
        model = seeded_mlp(0)[::3]
        with join(model, optimiser := torch.optim.SGD(model.parameters(), 0.05)) as peer:
            peer.mean(0)
            peer.load_state_dict(saved[device] if begin else {})
            if not begin:
                train(peer, model, optimiser, device, range(first_step))
                peer.mean(0)
                saved[device] = peer.state_dict()
            train(peer, model, optimiser, device, range(first_step, first_step + 7))

    experiment = scripted(**sections)
    whole = rehearse(experiment, script=partial(script, 0))
    for seed in seeds:
        resumed = rehearse(experiment, seed=seed, script=partial(script, first_step))
        np.testing.assert_equal(resumed.parameters, whole.parameters)
        assert resumed.air_s(0) == whole.air_s(0)
        assert resumed.wall_s < experiment.runtime.liveness_wall_s
        assert not all_warnings(resumed)


def test_a_checkpoint_in_the_first_round_of_a_policy_keeps_the_time_of_collective_calls():
    assert_resumes(DEADLINE | ROUND_ROBIN, first_step=1, seeds=[0])


@pytest.mark.parametrize("graph", ["ring", "random_pairs"])
@pytest.mark.parametrize("first_step", [3, 20])
def test_a_checkpoint_keeps_the_frames_that_are_under_way(graph, first_step):
    sections = {
        "aggregation": {"staleness_rounds": 2},
        "graph": {"kind": graph},
        "radio": {"symmetric": False},
    }
    assert_resumes(SLOW | sections, first_step, seeds=range(2))
