"""`hearsay bench latency -- COMMAND`: the user's script, which is stopped after the measured rounds."""

import json
import sys
from dataclasses import replace
from types import SimpleNamespace

import pytest

from coordinator.control.interrupt import Interrupt
from coordinator.launch.scripts.launcher import ScriptLauncher
from coordinator.launch.scripts.user_script import UserScript
from coordinator.results.log.events import Finished
from hearsay.bench.cases import order
from hearsay.bench.measure import RunMeasurement, _require_valid, _Stop, measure_run
from hearsay.bench.probe import Probe
from hearsay.bench.record import read
from hearsay.bench.request import Options, parse_request
from protocol.errors import BadInput, RunError
from protocol.experiment.files.toml_file import load
from protocol.experiment.files.toml_text import TomlText
from tests.support import ROOT
from tests.support.bench_records import make_measurement
from tests.support.builders import make_link, make_report
from tests.support.runs import RUN_WALL_S, end_session

FAKE = ROOT / "tests/support/fake_script.py"
ENDLESS = """\
import itertools, json, pathlib, time, torch, hearsay

model = torch.nn.Linear(4, 2)
peer = hearsay.join(model)
saved = pathlib.Path("SAVED_IN", f"saved-{peer.device}.pt")
if saved.exists():
    peer.load_state_dict(torch.load(saved))
began_s = []
try:
    for step in itertools.count():
        began_s.append(time.perf_counter())
        time.sleep(0.02)
        with torch.no_grad():
            model.bias += peer.device + 1
        peer.step()
        if step == 3:
            torch.save(peer.state_dict(), saved)
finally:
    if not saved.with_suffix(".json").exists():
        saved.with_suffix(".json").write_text(json.dumps(began_s))
"""


@pytest.mark.parametrize(
    ("words", "name"),
    [("python src/train.py --net a.py", "train.py"), ("python -m lab.train", "lab.train"), ("sh x", "sh")],
)
def test_request_without_file(words, name, tmp_path):
    options = Options("", "", "zmq,tcp", "", rounds="7", repeats="1", method="dpsgd,diloco")
    script = UserScript(tuple(words.split()), tmp_path)
    request = parse_request(replace(options, script=script, overrides=["training.local_steps=3"]))
    assert [step.what for step in order(request)] == list(request.cases)  # no baseline
    assert {(case.params, case.devices, case.radio) for case in request.cases} == {(name, 4, "ideal")}
    found = [
        (one.has_script, one.training.local_steps, one.aggregation.kind, one.transport.shared_memory)
        for one in request.experiments.values()
    ]
    assert found == [(True, 3, kind, is_shared) for kind in ("gossip", "tree") for is_shared in (True, False)]


def test_bad_input_leaves_no_files(shell, tmp_path):
    file = tmp_path / "net.toml"
    file.write_text('training.loop = "script"\n')
    command = ("--", sys.executable, FAKE)
    faults = {
        (file,): "net.toml: its devices are scripts; add the script's command, as in -- python train.py",
        (file, "--transport", "memory", *command): "transport.kind = memory",
        ("--params", "1M", *command): "--params: selects built-in cases; a script has its own model",
        ("--mount", ".", *command): "--mount: needs --compose",
        ("--compose", "--base-image", "./Dockerfile", *command): "expected the name of an image",
        ("--",): "no command",
    }
    for arguments, what in faults.items():
        code, stdout, stderr = shell("bench", "latency", "--out", tmp_path / "bench", *arguments)
        assert (code, stdout, len(stderr.splitlines())) == (2, "", 1)
        assert what in stderr
    assert list(tmp_path.iterdir()) == [file]


@pytest.mark.processes
@pytest.mark.parametrize(
    ("arguments", "exit_code", "what"),
    [
        (
            ["8"],
            2,
            "--rounds 9999: the script of device 0 ends after 8 rounds, and the warm-up takes 5; use ",
        ),
        (["99999", "crash"], 1, "device 1 was lost (ValueError: boom)"),
    ],
)
def test_script_that_ends_early(arguments, exit_code, what, commands, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    options = ("--devices", "2", "--rounds", "9999", "--set", "training.local_steps=1")
    bench = commands.start("bench", "latency", *options, "--", sys.executable, FAKE, *arguments, cwd=tmp_path)
    try:
        _, stderr = bench.communicate(timeout=RUN_WALL_S)
    finally:
        end_session(bench)
    assert bench.returncode == exit_code, stderr
    assert what in stderr.splitlines()[-1]


def network(local_steps):
    text = TomlText('devices = 2\nradio.kind = "ideal"\nruntime.clock = "wall"')
    return load(text, [f"training.local_steps={local_steps}"], for_script=True)


@pytest.mark.processes
def test_stopped_script_has_time_to_save(tmp_path, monkeypatch):
    """After Ctrl-C, it would get no time at all with these limits."""
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setattr("coordinator.control.server.STOP_WALL_S", -1.0)
    monkeypatch.setattr("coordinator.launch.scripts.script_processes.END_WALL_S", 0.0)
    monkeypatch.setattr("coordinator.launch.scripts.script_processes.TERMINATE_WALL_S", 0.0)
    measured = RunMeasurement(make_measurement(0), 10, 40)  # the rounds of the fake script take no time
    monkeypatch.setattr("hearsay.bench.measure._read", lambda *_: measured)
    saves = '"$0" "$1" 99999; sleep 0.5; echo measured > model; touch "$2/model-$HEARSAY_DEVICE"'
    (tmp_path / "project").mkdir()
    (tmp_path / "project/model").write_text("trained")
    script = UserScript(("sh", "-c", saves, sys.executable, str(FAKE), str(tmp_path)), tmp_path / "project")
    launcher = ScriptLauncher(script, is_one_of_many=True)
    measure_run(network(1), tmp_path, repeat=0, interrupt=Interrupt(), launcher=launcher, rounds=2)
    assert sorted(file.name for file in tmp_path.glob("model-*")) == ["model-0", "model-1"]
    assert (tmp_path / "project/model").read_text() == "trained"


def watched(steps, *, rounds, **changes):
    """Return the probe and the outcome of two scripts whose rounds have so many of four local steps."""
    probe = Probe(network(4), num_rounds=5 + rounds)
    reports = [
        make_report(device, round_, local_steps=number, **changes)
        for round_, number in enumerate(steps)
        for device in range(2)
    ]
    for report in reports:
        probe.show(report)
    history = SimpleNamespace(num_devices=2, reports=reports)
    return probe, SimpleNamespace(history=history, folder="run", experiment=network(4))


def test_ctrl_c_ends_the_wait_for_scripts():
    interrupt = Interrupt()
    stop = _Stop(interrupt, watched([4] * 7, rounds=2)[0])
    assert stop.count == 1
    assert stop.grace_wall_s >= 60
    interrupt.count = 1
    assert stop.grace_wall_s == 0


def test_script_that_resumes_is_stopped_at_its_first_report():
    probe = Probe(network(4), num_rounds=50)
    probe.show(make_report(0, 3))
    assert _Stop(Interrupt(), probe).count == 1


@pytest.mark.parametrize(("num_whole", "remedy"), [(6, "let it train longer"), (7, "use --rounds 2, ")])
def test_unfinished_closing_round_is_not_measured(num_whole, remedy):
    rounds = num_whole + 1 - 5
    probe, outcome = watched([4] * num_whole + [1], rounds=rounds)
    assert not _Stop(Interrupt(), probe).count  # a stop would hide that the script has ended
    probe.show(Finished(device=0, rounds=num_whole + 1))
    with pytest.raises(BadInput, match=f"ends after {num_whole} rounds, and the warm-up takes 5; {remedy}"):
        _require_valid(outcome, probe, rounds)


def test_short_round_within_the_loop_is_measured():
    """A script may call `peer.average()` after each epoch."""
    probe, outcome = watched([4] * 6 + [1, 1], rounds=2)
    assert _Stop(Interrupt(), probe).count == 1
    _require_valid(outcome, probe, 2)


def test_frame_that_the_host_did_not_deliver():
    probe, outcome = watched([4] * 7, rounds=2, links={1: make_link(missing="wall")})
    with pytest.raises(RunError, match="the host did not deliver all frames"):
        _require_valid(outcome, probe, 2)


@pytest.mark.long
@pytest.mark.processes
def test_endless_script(shell, forked_python, tmp_path):
    """Its second run continues from the checkpoint of the first, so its rounds are not those to measure."""
    (tmp_path / "train.py").write_text(ENDLESS.replace("SAVED_IN", str(tmp_path)))
    options = ("--devices", "2", "--rounds", "6", "--repeats", "2", "--set", "training.local_steps=1")
    command = (forked_python, tmp_path / "train.py")
    code, _, stderr = shell("bench", "latency", *options, "--out", tmp_path / "bench", "--", *command)
    assert code == 2, stderr
    assert "continues from a checkpoint, at round 4; move it away, or keep checkpoints in" in stderr
    record = read(tmp_path / "bench")
    [case] = record.cases
    [measurement] = case.measurements
    assert (record.command, record.sizes, case.num_parameters) == (tuple(map(str, command)), (), 10)
    for device, times in enumerate(measurement.each_device):
        began_s = json.loads((tmp_path / f"saved-{device}.json").read_text())
        # The six measured rounds contain the script's steps 6 to 10, and lie within its steps 4 to 11.
        assert times.stages["train"].p50 >= 0.02
        assert began_s[10] - began_s[5] - 0.02 < 6 * times.round.mean < began_s[11] - began_s[4]
