"""`[[fault]]`: planned faults, in real processes."""

import json
from signal import SIGKILL

import pytest

from protocol.experiment.experiment import Experiment
from tests.support.run_settings import GOES_ON
from tests.tools.chaos.accidents import AccidentPlan
from tests.tools.chaos.one_host import CHECKPOINT_ROUNDS, OneHostPlan

FAULTS = """
[[fault]]
kind = "partition"
devices = [0, 1]
round = 5
rounds = 3
[[fault]]
kind = "pause"
devices = [2]
round = 10
wall_s = 0.5
[[fault]]
kind = "corrupt"
devices = [2]
neighbours = [3]
round = 15
[[fault]]
kind = "kill"
devices = [0]
round = 20
"""


def missing(run, round_):
    """Return the frames that the host lost in a round, as (sender, receiver)."""
    reports = [report for report in run.events("report") if report["round"] == round_]
    return {
        (int(sender), report["device"])
        for report in reports
        for sender, link in report["links"].items()
        if link["missing"] == "wall"
    }


@pytest.mark.processes
def test_planned_faults_happen(hearsay, small):
    """On a ring of four."""
    small.write_text(small.read_text() + FAULTS)
    settings = ("rounds=23", "runtime.liveness_wall_s=2", "graph.kind=ring", "runtime.restarts=0")
    run = hearsay(small, *settings, options=("--json", "--compare", "faultless"))
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert summary["faults_met"] == [2, 1, 1, 1]
    assert summary["compare"]["faultless"]["frames_missing_wall"] == 0
    cut = {(0, 3), (3, 0), (1, 2), (2, 1)}
    assert [missing(run, round_) for round_ in (4, 5, 7)] == [set(), cut, cut]
    refused = {(report["device"], name) for report in run.events("report") for name in report["dropped"]}
    assert {one for one in refused if "checksum" in one[1]} == {(3, "device 2: header checksum is wrong")}
    # The halves have their own pace during the partition, so one may still be rounds ahead of the other.
    assert {link for link in missing(run, 15) - cut if link[1] == 3} == {(2, 3)}
    [died] = run.events("died")
    assert (died["device"], died["reason"], died["fault"]) == (0, "killed by SIGKILL", 3)
    met = {
        one["round"]: one["faults"] for one in run.events("report") if one["device"] == 2 and one["faults"]
    }
    assert met == {10: [1], 15: [2]}
    assert died["rounds"] <= 20
    assert run.events("ended")[0]["rounds"] == [died["rounds"], 23, 23, 23]


DIES_BETWEEN_BUCKETS = """
import os, signal, torch
from node.aggregation.gossip.digital import DigitalExchange

def send(exchange, bucket, send=DigitalExchange._pack):
    if (exchange._peers.device, exchange._peers.inbox.round, bucket.number) == (0, 2, 6):
        os.kill(os.getpid(), signal.SIGKILL)
    return send(exchange, bucket)

def model():
    DigitalExchange._pack = send
    return torch.nn.Sequential(torch.nn.Linear(16, 10_000), torch.nn.Tanh(), torch.nn.Linear(10_000, 10))
"""


@pytest.mark.long
@pytest.mark.processes
def test_a_device_that_is_killed_between_two_buckets_stops_no_other(hearsay, small):
    """On a ring of four, with buckets in shared memory."""
    small.with_name("dies.py").write_text(DIES_BETWEEN_BUCKETS)
    text = small.read_text().replace('"mlp"\nhidden = [16]', '"dies:model"')
    small.write_text(text.replace("tx_power_dbm = 0", 'kind = "ideal"'))
    settings = ("graph.kind=ring", "runtime.restarts=0", "training.learning_rate=0.001", GOES_ON)
    run = hearsay(small, *settings, "transport.bucket_bytes=131072", "resources.devices_per_process=1")
    code, _, stderr = run.finish()
    assert code == 0, stderr
    assert run.events("ended")[0]["rounds"][1:] == [6, 6, 6]
    assert {
        (report["round"], report["device"], sender)
        for report in run.events("report")
        for sender, link in report["links"].items()
        if link["packets_lost"]
    } == {(2, 1, "0"), (2, 3, "0")}


@pytest.mark.processes
def test_random_plan(commands, tmp_path):
    """A small plan as in `make chaos`: partitions, damaged frames, and a SIGKILL of everything."""
    faults = [
        {"kind": "partition", "devices": [0, 1], "round": 16, "rounds": 2},
        {"kind": "partition", "devices": [2], "round": 3, "rounds": 1},
        {"kind": "corrupt", "devices": [1], "round": 12, "rounds": 2},
    ]
    assert not OneHostPlan("gossip", 4, faults, victim="everything", round=9, name="").carry_out(
        commands, tmp_path
    )


@pytest.mark.processes
def test_a_killed_worker_changes_no_result(commands, tmp_path):
    plan = AccidentPlan("sampled clients in workers", SIGKILL, 3, round=9, delay_s=0, checkpoint_every=7)
    assert not plan.carry_out(commands, tmp_path)


def test_random_plans_kill_a_server_only_after_a_new_checkpoint():
    num_deaths = 0
    for plan in map(OneHostPlan.draw, range(400)):
        kills = [f for f in plan.faults if f["kind"] == "kill" and min(f["devices"]) < plan.num_servers]
        assert len(kills) <= (not plan.victim)
        assert all(fault["round"] > CHECKPOINT_ROUNDS for fault in kills)
        num_deaths += len(kills)
    assert num_deaths


@pytest.mark.parametrize(
    ("fault", "others", "reason"),
    [
        ({"kind": "kill", "rounds": 2}, {}, "rounds: has no effect with kind = kill"),
        ({"kind": "mute", "neighbours": (9,)}, {}, "fault.devices = 9: the last device is 7"),
        ({"kind": "kill", "round": 30}, {}, "fault.round = 30: the last round is 29"),
        ({"kind": "kill"}, {"transport": {"kind": "memory"}}, "affects the whole process"),
        ({"kind": "mute"}, {"transport": {"kind": "gloo"}}, "can lose frames"),
    ],
)
def test_impossible_faults(fault, others, reason):
    with pytest.raises(ValueError, match=reason):
        Experiment.model_validate({"fault": ({"devices": (0,), "round": 1, **fault},), **others})
