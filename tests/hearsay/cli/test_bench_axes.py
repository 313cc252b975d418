"""`hearsay bench latency` with the axes of a sweep, and its advice for a link."""

import json
import os
import shlex
import subprocess
import sys
import time

import pytest

from hearsay.bench.request import Options, parse_request, with_defaults
from hearsay.sweeps.points.axes import parse_axes
from node.host.stopwatch import OwnWorkStopwatch
from protocol.errors import BadInput
from tests.support.runs import SMALL


def request(*axes, **options):
    usual = {"devices": "4", "params": "", "transport": "", "radio": "", "rounds": "2", "repeats": "1"}
    given = Options(**(usual | options), axes=parse_axes(axes))
    return parse_request(with_defaults(given, {"rounds", "repeats", *options}, quick=True))


@pytest.fixture
def file(tmp_path):
    (tmp_path / "a.toml").write_text(SMALL.replace("rounds = 6", "rounds = 20"))
    return tmp_path / "a.toml"


@pytest.mark.parametrize("is_built_in", [True, False])
def test_every_combination_is_a_case(file, is_built_in):
    source = {"params": "100k", "transport": "zmq"} if is_built_in else {"file": file}
    found = request("codec.kind=float32,int8", "graph.kind=ring,complete", "devices=4,5", **source)
    assert sorted((one.codec.kind, one.graph.kind, one.devices) for one in found.experiments.values()) == [
        (codec, graph, devices)
        for codec in ("float32", "int8")
        for graph in ("complete", "ring")
        for devices in (4, 5)
    ]


def test_an_option_is_the_short_form_of_an_axis(file):
    assert request("devices=3,4", file=file).experiments == request(file=file, devices="3,4").experiments


@pytest.mark.parametrize("name", ["cnn", "mlp", "resnet20", "vit"])
def test_built_in_models_have_names(name):
    assert {one.model.kind for one in request(params=name).experiments.values()} == {name}


@pytest.mark.parametrize("axis", ["codec.knid=int8,float32", "rounds=3,4", "graph.probability=2,3"])
def test_bad_axes_are_refused(file, axis):
    with pytest.raises(BadInput, match=axis.partition("=")[0]):
        request(axis, file=file)


def test_the_advice_is_for_the_link_and_its_command_runs(shell, file, tmp_path):
    axes = ("codec.kind=float32,int8", "aggregation.staleness_rounds=0,2")
    options = (
        "--devices",
        "3",
        "--radio",
        "ideal",
        "--rounds",
        "2",
        "--repeats",
        "1",
        "--link",
        "10kbit,1ms",
    )
    code, stdout, stderr = shell("bench", "latency", file, *axes, *options, "--out", tmp_path / "first")
    assert code == 0, stderr
    *_, command, verdict = stdout.splitlines()
    assert verdict.startswith("Fastest on this link: codec.kind=int8")
    assert "the rate of the link" in verdict
    assert "  codec.kind=" not in stdout  # an axis is measured, and not guessed
    assert stdout.count("aggregation.staleness_rounds=2: refused: ") == 2

    code, stdout, stderr = shell(*shlex.split(command)[1:], "--json", "--out", tmp_path / "second")
    assert code == 0, stderr
    assert any(case["rounds_to_target"] for case in json.loads(stdout)["cases"])
    assert "to a score of" in stderr


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells for how long a thread had no core")
def test_time_without_a_core_is_no_work():
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(cores)})  # the rivals inherit it
    spin = [sys.executable, "-c", "print(flush=True)\nwhile True: pass"]
    rivals = [subprocess.Popen(spin, stdout=subprocess.PIPE) for _ in range(2)]
    try:
        for rival in rivals:
            rival.stdout.readline()
        watch, began_s = OwnWorkStopwatch(), time.thread_time()
        while time.thread_time() - began_s < 0.1:
            pass
        watch.lap("train")
    finally:
        os.sched_setaffinity(0, cores)
        for rival in rivals:
            rival.kill()
            rival.communicate()
    assert watch.stages()["wait"] > watch.stages()["train"] > 0.09
