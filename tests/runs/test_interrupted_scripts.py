"""Runs of scripts that stop altogether and are continued, and a script that is restarted alone."""

import json
import re
import signal
import textwrap
from contextlib import suppress

import psutil
import pytest
from safetensors.numpy import load_file

from tests.support import ROOT
from tests.support.counting import COUNTING_NETWORK, COUNTING_SCRIPT, ROUNDS, assert_counted_each_round
from tests.support.runs import RUN_WALL_S, end_session, events, wait_until

pytestmark = [pytest.mark.long, pytest.mark.processes]
LAUNCH = ("launch", "net.toml", "--no-figure", "--out", "run")


@pytest.fixture
def start(commands, forked_python, tmp_path):
    """Return a function that starts a command of `hearsay` with train.py."""
    (tmp_path / "net.toml").write_text(COUNTING_NETWORK)
    (tmp_path / "train.py").write_text(COUNTING_SCRIPT)
    started = []

    def start(*arguments, script=("--", forked_python, "train.py")):
        started.append(commands.start(*arguments, *script, cwd=tmp_path))
        return started[-1]

    yield start
    for process in started:
        end_session(process)


def finish(process, code=0):
    output = "".join(process.communicate(timeout=RUN_WALL_S))
    assert process.returncode == code, output
    return output


def wait_for_round_five(process, folder):
    wait_until(lambda: len(list(folder.glob("waits-*"))) == 2, process)
    return events(folder / "run", "started")[0]["pids"]


def kill(pids):
    for pid in pids:
        with suppress(psutil.NoSuchProcess):
            psutil.Process(pid).kill()


def test_ctrl_c_and_the_advice_that_it_prints(start, tmp_path):
    process = start(*LAUNCH)
    wait_for_round_five(process, tmp_path)
    process.send_signal(signal.SIGINT)
    assert re.search(r"hearsay resume \S*run -- .* train.py continues the run\n$", finish(process, 130))
    log = (tmp_path / "run/events.jsonl").read_bytes()
    assert re.search(
        r"to resume +hearsay resume run -- .* train.py", finish(start("status", "run", script=()), 1)
    )
    assert "add their command" in finish(start("resume", "run", script=()), 2)
    finish(start("resume", "run", "--no-figure", script=("--", "false")), 1)
    assert (tmp_path / "run/events.jsonl").read_bytes().startswith(log)
    output = finish(start("resume", "run", "--no-figure"))
    assert "position in the data" in output
    assert "got SIGTERM" not in output  # that is in the log of the first process
    assert_counted_each_round(tmp_path / "run", 2)


@pytest.mark.parametrize("setting", ["method=fedavg", "transport.kind=gloo"])
def test_all_continue_after_a_loss_that_no_device_survives(start, tmp_path, setting):
    (tmp_path / "waits-1").touch()
    command = (*LAUNCH, "--resume", "--set", setting)
    process = start(*command)
    kill(wait_for_round_five(process, tmp_path)[:1])
    assert "train.py continues the run" in finish(process, 1).splitlines()[-1]
    assert re.search("stored after [45] rounds", finish(start(*command)))
    # In gossip, the stored model has the steps of the round in which its device was stopped.
    assert_counted_each_round(tmp_path / "run", 2, extra_steps="gloo" in setting)


def test_a_new_launch_starts_anew(start, tmp_path):
    process = start(*LAUNCH)
    wait_for_round_five(process, tmp_path)
    process.send_signal(signal.SIGTERM)
    finish(process, 143)
    assert "stored after" not in finish(start(*LAUNCH[:-1], "other"))
    assert_counted_each_round(tmp_path / "other", 2)


AROUND_THE_MANUAL = """\
import threading, torch, hearsay
from pathlib import Path
from torch.optim import swa_utils
model = torch.nn.Linear(1, 1, bias=False)
torch.nn.init.zeros_(model.weight)
optimiser = torch.optim.SGD(model.parameters(), lr=1.0)
loader = range(3)

def train_step(batch):
    mark = Path(f"waits-{peer.device}")
    if peer.round == 5 and not mark.exists():
        mark.touch()
        threading.Event().wait()
    model.weight.grad = -torch.ones(1, 1)
    optimiser.step()
    return 1.0

def train_one_epoch():
    for batch in loader:
        peer.step(train_step(batch))

def evaluate(model):
    return 0.5

scheduler = torch.optim.lr_scheduler.StepLR(optimiser, 100)
"""
RECIPE_OF_0_8 = """\
with hearsay.join(model, optimiser) as peer:
    parts = {"model": model, "optimiser": optimiser, "peer": peer}
    files = [Path(f"epoch-{epoch}-device-{peer.device}.pt") for epoch in range(10)]
    found = [file.exists() if peer.round else peer.mean(file.exists()) == 1 for file in files]
    common = [epoch for epoch in range(10) if found[epoch]]
    if common:
        for name, state in torch.load(files[common[-1]]).items():
            parts[name].load_state_dict(state)
    for file in files[max(common, default=-1) + 1 :]:
        train_one_epoch()
        peer.average()
        torch.save({name: part.state_dict() for name, part in parts.items()}, file.with_suffix(".tmp"))
        file.with_suffix(".tmp").replace(file)
"""


@pytest.mark.parametrize("release", ["current", "0.8"])
def test_the_loop_of_the_manual_continues_from_its_own_checkpoint(start, tmp_path, release):
    """It is stopped in round 5, and its checkpoint has round 3."""
    manual = (ROOT / "docs/scripts.md").read_text().partition("## Checkpoints")[2]
    [loop] = (one for one in re.findall(r"```py\n(.*?)```", manual, re.DOTALL) if "peer.epochs" in one)
    loop = RECIPE_OF_0_8 if release == "0.8" else textwrap.dedent(loop) + 'assert state["step"] == 30'
    (tmp_path / "train.py").write_text(AROUND_THE_MANUAL + loop)
    command = (*LAUNCH, "--resume", "--set", "aggregation.correction=none")
    process = start(*command)
    wait_for_round_five(process, tmp_path)
    process.send_signal(signal.SIGTERM)
    finish(process, 143)
    finish(start(*command))
    for device in range(2):
        assert load_file(tmp_path / f"run/device-{device}.safetensors")["weight"].item() == 30
        rounds = [one["round"] for one in events(tmp_path / "run", "report") if one["device"] == device]
        assert rounds == list(range(30))
    assert "resume" not in warnings_of(tmp_path)


def warnings_of(folder):
    return " ".join(json.loads((folder / "run/summary.json").read_text())["warnings"])


WITH_A_SCHEDULE = """\
import os, pathlib, resource, signal, torch, hearsay
how = pathlib.Path("how").read_text()
torch.manual_seed(0)
model = torch.nn.Linear(256, 1, bias=False)
own = pathlib.Path(f"own-{os.environ['HEARSAY_DEVICE']}.pt")
optimiser = torch.optim.SGD(model.parameters(), lr=0.1)
first = 0
if how.startswith("loads"):
    model.load_state_dict(torch.load(own))
    first = 4
with hearsay.join(model, optimiser) as peer:
    mark = pathlib.Path(f"waits-{peer.device}")
    if how == "reloads":  # its own checkpoint has the values of the stored model
        model.load_state_dict(model.state_dict())
        first = 5
    if "reads" in how:
        assert peer.round == (0 if "loads" in how else 5)
        first += peer.round
    for step in range(first, 5 if "ended" in how else 8):
        if step == 5 and not mark.exists():
            mark.touch()
            while True:
                peer.average()
        optimiser.param_groups[0]["lr"] = 0.1 / (1 + step - first * ("restarts" in how))
        model.weight.grad = torch.full((1, 256), 1.0 + peer.device)
        optimiser.step()
        peer.step(1.0)
        if step == 3:
            torch.save(model.state_dict(), own)
    peer.log(accuracy=0.75)
    if "full" in how:
        signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
        resource.setrlimit(resource.RLIMIT_FSIZE, (1, 1))
"""


@pytest.mark.parametrize(
    ("how", "num_rounds", "expected"),
    [
        ("reads", 8, []),
        ("reads, restarts", 8, ["learning rate has restarted"]),
        ("reloads", 8, []),
        ("loads, reads", 9, []),
        ("reads, ended", 5, ["could take them: accuracy = 0.75"]),
    ],
)
def test_a_plain_loop_is_warned_only_if_it_resumes_wrongly(start, tmp_path, how, num_rounds, expected):
    (tmp_path / "train.py").write_text(WITH_A_SCHEDULE)
    (tmp_path / "how").write_text("")
    command = (*LAUNCH, "--resume", "--set=aggregation.correction=none")
    process = start(*command)
    wait_for_round_five(process, tmp_path)
    process.send_signal(signal.SIGTERM)
    finish(process, 143)
    (tmp_path / "how").write_text(how)
    finish(start(*command))
    rounds = [one["round"] for one in events(tmp_path / "run", "report") if one["device"] == 0]
    assert rounds == list(range(num_rounds))
    warnings = json.loads((tmp_path / "run/summary.json").read_text())["warnings"]
    assert len(warnings) == len(expected), warnings
    assert all(one in warnings_of(tmp_path) for one in expected)


OVER_EPOCHS = """\
import os, pathlib, torch, hearsay
model = torch.nn.Linear(1, 1, bias=False)
torch.nn.init.zeros_(model.weight)
optimiser = torch.optim.SGD(model.parameters(), lr=1.0)
loader, num_epochs = range(BATCHES), 5
peer = hearsay.join(model, optimiser)
mark = pathlib.Path(f"waits-{peer.device}")
for epoch in range(num_epochs):
    if epoch == 3 and not mark.exists():
        mark.touch()
        while True:
            peer.mean(0)
    for batch in loader:
        model.weight.grad = -torch.ones(1, 1)
        optimiser.step()
        pathlib.Path("stepped").touch()
        peer.step(1.0)
    if len(loader) % 2:
        peer.average()
"""


@pytest.mark.parametrize("num_batches", [4, 3], ids=["whole rounds", "average after each epoch"])
def test_a_loop_that_would_begin_again_is_refused_with_a_line_that_continues_it(start, tmp_path, num_batches):
    def stored():
        return {file: file.read_bytes() for file in tmp_path.glob("run/checkpoints/*")}

    script, loop = OVER_EPOCHS.replace("BATCHES", str(num_batches)), "for epoch in range(num_epochs):"
    (tmp_path / "train.py").write_text(script)
    command = (*LAUNCH, "--resume", "--set=training.local_steps=2", "--set=aggregation.correction=none")
    process = start(*command)
    wait_for_round_five(process, tmp_path)
    process.send_signal(signal.SIGTERM)
    finish(process, 143)
    before = stored(), events(tmp_path / "run", "report")
    (tmp_path / "stepped").unlink()
    if num_batches == 3:  # it has stored no epoch
        (tmp_path / "train.py").write_text(script.replace(loop, "for epoch in peer.epochs(num_epochs):"))
    output = finish(start(*command), 2)
    assert "Traceback" not in output
    assert not (tmp_path / "stepped").exists()
    assert (stored(), events(tmp_path / "run", "report")) == before
    assert len(list(tmp_path.glob("run/device-?.safetensors"))) == 2
    line = re.search("`(for epoch .*?)`", output)[1]
    (tmp_path / "train.py").write_text(script.replace(loop, line))
    finish(start(*command))
    assert load_file(tmp_path / "run/device-0.safetensors")["weight"].item() == 5 * num_batches


def test_a_run_without_its_models_fails_and_can_be_resumed(start, tmp_path):
    (tmp_path / "train.py").write_text(WITH_A_SCHEDULE.replace("assert peer.round ==", "peer.round,"))
    (tmp_path / "how").write_text("reads, full")
    for device in range(2):
        (tmp_path / f"waits-{device}").touch()
    assert "once they can be, hearsay resume" in finish(start(*LAUNCH), 1)
    assert re.search(
        r"to resume +hearsay resume run -- .* train.py", finish(start("status", "run", script=()), 1)
    )
    (tmp_path / "how").write_text("reads")
    finish(start("resume", "run", "--no-figure"))
    assert len(list(tmp_path.glob("run/device-?.safetensors"))) == 2
    assert "to resume" not in finish(start("status", "run", script=()))


REPEATS_ITS_LOOP = f"""\
import os, pathlib, torch, hearsay
model = torch.nn.Linear(1, 1, bias=False)
torch.nn.init.zeros_(model.weight)
crashed = pathlib.Path("crashed")
with hearsay.join(model) as peer:
    is_back = peer.device and crashed.exists()
    for step in range({ROUNDS} * (1 + 4 * is_back)):
        if is_back and step == 1:  # its neighbour waits for it only after its first frame
            pathlib.Path("returned").touch()
        if step == 3 and peer.device and not crashed.exists():
            crashed.touch()
            os._exit(1)
        while step == 5 and not pathlib.Path("returned").exists():
            peer.step(1.0)
        with torch.no_grad():
            model.weight += 1
        peer.step(1.0)
    peer.average()
"""


def test_a_restarted_script_does_not_train_past_the_end_of_the_others(start, tmp_path):
    """After its return it has 39 steps left, and its neighbour three."""
    (tmp_path / "train.py").write_text(REPEATS_ITS_LOOP)
    finish(start(*LAUNCH))
    summary = json.loads((tmp_path / "run/summary.json").read_text())
    assert "outlasted the loops of its neighbours" in str(summary["warnings"])
    for file in tmp_path.glob("run/device-?.safetensors"):
        assert 5 <= load_file(file)["weight"].item() <= ROUNDS + 2


WITH_BASE_STATION = """\
import os, pathlib, torch, hearsay
model = torch.nn.Linear(2, 1, bias=False)
torch.nn.init.zeros_(model.weight)
crashed, done = pathlib.Path("crashed"), pathlib.Path("done")
with hearsay.join(model) as peer:
    steps_left = 30 if crashed.exists() else float("inf")  # not rounds: it catches up on those without steps
    while peer.device and not done.exists():
        if peer.round == 3 and peer.device == 2 and not crashed.exists():
            crashed.touch()
            os._exit(1)
        with torch.no_grad():
            model.weight[0, peer.device - 1] += 1
        peer.step(1.0)
        steps_left -= 1
        if not steps_left:
            done.touch()
    peer.average()
"""


def test_a_restarted_client_of_a_base_station_trains_on(start, tmp_path):
    (tmp_path / "train.py").write_text(WITH_BASE_STATION)
    finish(start(*LAUNCH, "--set=devices=3", "--set=method=fedavg", "--set=aggregation.server_trains=false"))
    assert "outlasted" not in (tmp_path / "run/summary.json").read_text()
    assert load_file(tmp_path / "run/device-0.safetensors")["weight"][0, 1] > 4  # it was 1.5 at the crash


def test_with_overlap_the_stored_model_is_that_of_its_round(start, tmp_path):
    command = (*LAUNCH, "--resume", "--set=training.local_steps=4", "--set=aggregation.overlap_steps=3")
    process = start(*command)
    wait_for_round_five(process, tmp_path)
    process.send_signal(signal.SIGTERM)
    finish(process, 143)
    finish(start(*command))
    assert load_file(tmp_path / "run/device-0.safetensors")["weight"].item() == 4 * ROUNDS


def test_a_resume_without_a_stored_model_keeps_the_earlier_ones(start, tmp_path):
    command = (*LAUNCH, "--resume", "--set=runtime.checkpoint_every=0")
    for round_ in (5, 0, 0):
        (tmp_path / "train.py").write_text(COUNTING_SCRIPT.replace("round == 5", f"round == {round_}"))
        process = start(*command)
        wait_for_round_five(process, tmp_path)
        process.send_signal(signal.SIGTERM)
        assert ("no stored model is restored" in finish(process, 143)) == (round_ == 0)
        for mark in tmp_path.glob("waits-*"):
            mark.unlink()
    [kept] = tmp_path.glob("run/superseded/*/device-0.safetensors")
    assert load_file(kept)["weight"].item() == 5


def test_a_stopped_baseline_is_resumed_with_its_run(start, tmp_path):
    script = COUNTING_SCRIPT.replace("== 5 and", '== 5 and __import__("os").environ["HEARSAY_COMPARE"] and')
    script = script.replace('f"waits-', f'f"{tmp_path}/waits-')  # a baseline has another working folder
    (tmp_path / "train.py").write_text(script)
    process = start(*LAUNCH, "--compare=isolated")
    wait_until(lambda: len(list(tmp_path.glob("waits-*"))) == 2, process)
    process.send_signal(signal.SIGINT)
    assert "train.py continues the run" in finish(process, 130)
    assert "hearsay resume run -- " in finish(start("status", "run", script=()), 1)
    finish(start("resume", "run", "--no-figure"))
    summary = json.loads((tmp_path / "run/summary.json").read_text())
    assert summary["compare"]["isolated"]["how"] == "finished"
    assert_counted_each_round(tmp_path / "run", 2)


CONTINUES_ITS_FILE = """\
import os, pathlib, torch, hearsay
with hearsay.join(torch.nn.Linear(1, 1)) as peer:
    peer.step(1.0)
name = os.environ["HEARSAY_COMPARE"] or "seed " + os.environ["HEARSAY_SEED"]
if peer.device == 0:
    with open("saved/history", "a") as file:
        file.write(f", {name}")
    pathlib.Path(ABSOLUTE).write_text(name)
"""


def test_run_baselines_and_points_never_continue_the_files_of_each_other(start, tmp_path):
    def history_in(run):
        return (tmp_path / run / "work" / tmp_path.relative_to("/") / "saved/history").read_text()

    (tmp_path / "train.py").write_text(CONTINUES_ITS_FILE.replace("ABSOLUTE", repr(str(tmp_path / "last"))))
    (tmp_path / "saved").mkdir()
    (tmp_path / "saved/history").write_text("earlier")
    finish(start(*LAUNCH, "--compare=isolated", "--set=seed=0"))
    assert (tmp_path / "last").read_text() == "seed 0"
    assert history_in("run/compare/isolated") == "earlier, isolated"
    finish(start("sweep", "net.toml", "seed=1,2", "--out=sweep"))
    assert history_in("sweep/points/seed=2") == "earlier, seed 0, seed 2"
    finish(start(*LAUNCH, "--compare=isolated,ideal", "--set=seed=0", "--resume"))
    assert history_in("run/compare/ideal") == ", ideal"
    assert (tmp_path / "saved/history").read_text() == "earlier, seed 0"
