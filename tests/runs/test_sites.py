"""Runs in which each device has data of its own, and runs whose data change."""

import json
import os
import shutil
import signal

import pytest

from protocol.data.stored import DATA, read_schema
from protocol.host.storage.run_files import find_checkpoints
from tests.support.runs import LISTEN, end_session, events, node_arguments, parameters
from tests.support.sites import CROPS, write_sites, write_table

pytestmark = pytest.mark.processes

SLOW = 'fault=[{kind="slow", devices=[0], round=3, rounds=100000, wall_s=0.1}]'
SAVES = "runtime.checkpoint_every=2"
PARTS = """\
import os

import numpy as np
import torch

import hearsay


def unseeded():
    return hearsay.Dataset(np.random.default_rng().random((60, 2)), np.arange(60) % 2)


class Items(torch.utils.data.Dataset):
    def __init__(self, device):
        self.device = device

    def __len__(self):
        return 20

    def __getitem__(self, index):
        if (self.device, index) == (1, 7) and os.path.exists("broken"):
            raise OSError("bad sector")
        return torch.tensor([index, self.device], dtype=torch.float32), index % 2


def lazy(device):
    with open("opened", "a") as file:
        file.write(f"{os.getpid()} {device}\\n")
    return hearsay.Dataset(Items(device), test_x=Items(-1))
"""


@pytest.fixture
def sites(tmp_path):
    (tmp_path / "parts.py").write_text(PARTS)
    return write_sites(tmp_path)


@pytest.fixture(scope="module")
def whole(shell, once):
    """Return the folder and the output of a run that nobody disturbed."""

    def build(folder):
        file = write_sites(folder)
        code, stdout, stderr = shell(
            "run", file, "--out", folder / "run", "--no-figure", "--compare", "isolated"
        )
        assert code == 0, stderr
        return stdout + stderr

    folder, output = once(build)
    return folder / "run", output


def bits(out):
    return {name: x.tobytes() for name, x in parameters(out).items()}


def contents(out):
    files = [file for file in out.rglob("*") if file.is_file() and file.parent.name != "logs"]
    return {file: file.read_bytes() for file in files}


def test_a_comparison_says_that_test_sets_are_local(whole):
    assert "tested only on its own data, which favours isolated" in " ".join(whole[1].split())


def test_sites_train_together(whole, shell):
    out, text = whole
    schema, summary = read_schema(out), json.loads((out / "summary.json").read_text())
    assert schema.labels.classes == CROPS
    assert summary["score_worst"] > 0.9
    assert events(out, "started")[0]["num_test"] == [40, 20, 10]
    assert {(e["device"], e["local_steps"]) for e in events(out, "report")} == {(0, 5), (1, 3), (2, 2)}
    planned = shell("plan", out.parent / "sites.toml")[1]
    assert {(text.count(note), planned.count(note)) for note in schema.notes} == {(1, 1)}


def test_each_site_has_only_its_file(sites, hearsay, commands, whole):
    for device in range(3):
        (sites.parent / f"host-{device}").mkdir()
        shutil.move(sites.parent / f"site-{device}.csv", sites.parent / f"host-{device}")
    run = hearsay(sites, options=LISTEN)
    common = node_arguments(run)
    arguments = [[*common, "--device", str(k), "--parts", f"{sites.parent}/host-{k}"] for k in range(3)]
    nodes = [
        commands.start(before=f"import os, node.__main__ as n; os._exit(n.main({one}))") for one in arguments
    ]
    try:
        code, _, stderr = run.finish()
    finally:
        for node in nodes:
            end_session(node)
    assert code == 0, stderr
    assert bits(run.out) == bits(whole[0])


def test_refused_resume_loses_nothing(hold, sites, hearsay, shell, whole):
    hold.after(4)
    run = hearsay(sites, SAVES)
    run.wait_for_round(4)
    run.process.terminate()
    assert run.finish()[0] == 128 + signal.SIGTERM
    before, table = contents(run.out), sites.parent / "site-1.csv"
    write_table(table, 100, seed=9)
    code, _, stderr = shell("resume", run.out, "--no-figure")
    assert (code, stderr.count("\n")) == (2, 1), stderr
    assert f"{table}: the data of device 1 have changed" in stderr
    assert contents(run.out) == before
    write_sites(sites.parent)
    assert shell("resume", run.out, "--no-figure")[::2] == [0, ""]
    assert bits(run.out) == bits(whole[0])


def test_devices_return_to_a_new_coordinator_only_with_their_data(sites, hearsay):
    first = hearsay(sites, SLOW, "rounds=2000")
    pids = first.wait_for_round(3)
    first.process.kill()
    first.process.wait()
    reached = first.events("report")[-1]["round"]
    run = hearsay(sites, SLOW, "rounds=2000", options=("--resume",))
    run.wait_for_round(reached + 5)
    write_table(sites.parent / "site-2.csv", 50, seed=9)
    for pid in pids[1:]:
        os.kill(pid, signal.SIGKILL)
    assert any("site-2.csv: the data of device 2 have changed" in line for line in run.process.stderr)
    run.wait_until(lambda: run.events("returned"))
    assert [event["device"] for event in run.events("returned")] == [1]


def test_finished_results_follow_the_content(sites, shell):
    out = sites.parent / "sweep"
    point = out / "points" / "rounds=1"

    def sweep():
        code, _, stderr = shell("sweep", sites, "rounds=1", "--out", out, draws=False)
        assert code == 0, stderr
        return events(point, "started")[0]["run_id"], stderr

    def resume():
        return shell("run", sites, "--set", "rounds=1", "--out", point, "--resume", "--no-figure")[::2]

    first, _ = sweep()
    write_sites(sites.parent)
    assert (sweep(), resume()) == ((first, ""), [0, ""])
    write_table(sites.parent / "site-2.csv", 50, seed=9)
    os.utime(sites.parent / "site-2.csv", (0, 0))
    code, stderr = resume()
    assert code == 2
    assert "site-2.csv: the data of device 2 have changed" in stderr
    second, _ = sweep()
    assert second != first
    (point / DATA).unlink()  # as in folders of earlier releases
    for (result, stderr), expected in ((sweep(), second), (resume(), 0)):
        assert result == expected
        assert "data were not compared" in stderr


def test_common_data_that_differ_are_refused(sites, shell):
    out = sites.parent / "run"
    code, _, stderr = shell("run", sites, "--set", "data.kind=parts:unseeded", "--out", out)
    dropped, refusal = stderr.splitlines()
    assert (code, "drops data." in dropped, out.exists()) == (2, True, False)
    assert "have different data; seed the function" in refusal


def test_unreadable_sample_keeps_the_checkpoints(sites, hearsay):
    run = hearsay(sites, "data.kind=parts:lazy", SLOW, SAVES, "rounds=2000")
    pids = run.wait_for_round(3)
    (sites.parent / "broken").touch()
    code, _, stderr = run.finish()
    assert code == 2
    assert all(part in stderr.splitlines()[-1] for part in ("device 1", " 7 ", "bad sector")), stderr
    assert sorted(find_checkpoints(run.out)) == [0, 1, 2]
    opened = (sites.parent / "opened").read_text().splitlines()
    assert sorted(opened) == sorted(f"{pid} {device}" for device, pid in enumerate(pids))
