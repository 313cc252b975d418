"""Whole runs of a script under the real torchrun, and over gloo under `hearsay launch`."""

import json
import re

import pytest

import hearsay
from tests.support import ROOT
from tests.support.rank_script import STEPS, steps_of
from tests.support.torchrun import finish

pytestmark = [pytest.mark.long, pytest.mark.processes]
SCRIPT = str(ROOT / "tests" / "support" / "rank_script.py")
COMMON = 'training.local_steps = 1\nradio.arq = "selective_repeat"\n'
GOSSIP = 'aggregation.correction = "none"\naggregation.gossip_steps = 2\n'
GLOO = 'transport.kind = "gloo"\nruntime.liveness_wall_s = 2\n'
RING, PAIRS = (f'graph.kind = "{kind}"\n{GOSSIP}' for kind in ("ring", "random_pairs"))
DILOCO = 'method = "diloco"\naggregation.outer_momentum = 0.1\n'
VARIANTS = {"": RING, "-pairs": PAIRS, "-diloco": DILOCO, "-calls": RING}
FILES = {
    kind + variant: text + over
    for variant, text in VARIANTS.items()
    for kind, over in (("gloo", GLOO), ("zmq", ""))
}


def weights(folder, name, when):
    return [json.loads((folder / f"{name}-{rank}.json").read_text())[when] for rank in range(len(STEPS))]


def check(run, folder, name):
    first = weights(folder, name, "first")
    assert first[0] == first[1] == first[2]
    summary, rounds = run.summary, (max(STEPS),) * 3 if "calls" in name else steps_of(name)
    assert (summary.how, summary.valid, summary.rounds_of_scripts) == ("finished", True, rounds)
    assert (summary.devices_lost, summary.frames_missing_wall, summary.frames_dropped) == ((), 0, 0)
    assert summary.score_mean < 0.9


@pytest.fixture(scope="module")
def torchrun(once):
    """Return the folder and the output of one torchrun, whose ranks join a run for each file."""

    def build(folder):
        for name, text in FILES.items():
            (folder / f"{name}.toml").write_text(f'name = "{name}"\n{text}{COMMON}')
        launcher = ["torch.distributed.run", "--standalone", "--local-addr=127.0.0.1", "--nproc-per-node=3"]
        return finish([*launcher, SCRIPT, *(f"{name}.toml" for name in FILES)], folder)

    return once(build)


@pytest.mark.parametrize("name", FILES)
def test_ranks_learn_without_a_coordinator(torchrun, name):
    folder, output = torchrun
    [parent] = re.findall(rf"merge them: hearsay report (runs/{name}-\d\S*)", output)
    run = hearsay.load(folder / parent)
    check(run, folder, name)
    assert run.summary.transport == name.partition("-")[0]
    assert (run.summary.consensus_distance == 0) == name.endswith(("diloco", "calls"))  # exact averages


@pytest.mark.parametrize("variant", VARIANTS)
def test_gloo_ends_with_the_bits_of_zmq(torchrun, variant):
    folder, _ = torchrun
    assert weights(folder, f"gloo{variant}", "last") == weights(folder, f"zmq{variant}", "last")


def test_gloo_under_launch(commands, forked_python, tmp_path):
    (tmp_path / "gloo.toml").write_text(f"devices = 3\n{RING}{GLOO}{COMMON}")
    options = ["--out", "run", "--no-figure", "--", forked_python, SCRIPT]
    done = commands.run("launch", "gloo.toml", *options, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    check(hearsay.load(tmp_path / "run"), tmp_path, "launch")
