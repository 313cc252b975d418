"""`device.compute = "wall"` in whole runs. A busy host only lengthens times, so all bounds are lower ones."""

import pytest

from protocol.errors import EXIT_FAILED
from tests.support.runs import RUN_WALL_S, SUPERFRAME_AIR_S, end_session, events

pytestmark = pytest.mark.processes

STEP_WALL_S = 0.2
NETWORK = """\
devices = 2
training.local_steps = 2
radio.profile = "wifi"
graph.area_m = 10
runtime.clock = "paced"
"""
SCRIPT = f"""\
import pathlib, sys, time, torch, hearsay
model = torch.nn.Linear(100, 100)
with hearsay.join(model) as peer:
    for step in range(8):
        time.sleep({STEP_WALL_S} * peer.device)
        if sys.argv[1] == "mean":
            peer.mean(1.0)
        with torch.no_grad():
            model.weight.add_(peer.device + 1.0)
        if step == 1:
            began_s = time.monotonic()
        peer.step(1.0)
    pathlib.Path(f"took-{{peer.device}}").write_text(str(time.monotonic() - began_s))
    time.sleep({STEP_WALL_S} * 5 * (sys.argv[1] == "evaluates"))
"""
PATIENT = ("device.compute=wall", "runtime.deadline_slack_wall_s=60")


@pytest.fixture
def launch(commands, forked_python, tmp_path):
    def launch(word, *settings):
        (tmp_path / "network.toml").write_text(NETWORK)
        (tmp_path / "train.py").write_text(SCRIPT)
        options = ["--no-figure", "--out", "run", *(f"--set={one}" for one in settings)]
        script = [forked_python, "train.py", word]
        process = commands.start("launch", "network.toml", *options, "--", *script, cwd=tmp_path)
        try:
            return process.communicate(RUN_WALL_S)[1], process.returncode
        finally:
            end_session(process)

    return launch


@pytest.mark.parametrize(("word", "method"), [("plain", "dpsgd"), ("mean", "fedavg")])
def test_a_round_lasts_for_its_steps_and_its_airtime(launch, tmp_path, word, method):
    stderr, code = launch(word, *PATIENT, f"method={method}")
    assert code == 0, stderr
    costs = [
        [one["cost"] for one in events(tmp_path / "run", "report") if one["device"] == k] for k in (0, 1)
    ]
    fast_s, slow_s = (sum(cost["compute_air_s"] for cost in own[1:]) for own in costs)
    assert slow_s >= 5 * STEP_WALL_S
    assert fast_s < slow_s  # waiting for the other device is no computing
    frames_s = 2 * 32 * 10_100 / 6e6  # one in each direction, without any overhead
    assert float((tmp_path / "took-1").read_text()) > 6 * STEP_WALL_S + 4 * frames_s


def test_work_before_the_final_average_belongs_to_the_last_round(launch, tmp_path):
    stderr, code = launch(
        "evaluates", *PATIENT, "aggregation.final_average=true", "aggregation.overlap_steps=1"
    )
    assert code == 0, stderr
    *_, last = (one for one in events(tmp_path / "run", "report") if one["device"] == 0)
    assert last["cost"]["compute_air_s"] >= 5 * STEP_WALL_S


def test_a_late_run_names_the_setting(launch):
    stderr, code = launch("plain", "device.compute=measured", "runtime.deadline_slack_wall_s=0.1")
    assert code == EXIT_FAILED
    assert stderr.rstrip().endswith('set device.compute = "wall" to count real time)')


def test_built_in_trainer(whole_run):
    slow = f'fault=[{{kind="slow",devices=[1],round=0,rounds=6,wall_s={STEP_WALL_S}}}]'
    run = whole_run("runtime.clock=paced", *PATIENT, slow)
    assert run.summary["valid"]
    assert run.summary["air_s"] > 6 * (STEP_WALL_S + SUPERFRAME_AIR_S / 2)
    assert run.summary["wall_s"] > run.summary["air_s"] - 1  # the coordinator's clock starts later
    for name, x in whole_run().parameters().items():
        assert (run.parameters()[name] == x).all()
