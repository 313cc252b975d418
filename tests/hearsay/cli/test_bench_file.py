"""`hearsay bench latency FILE`: the user's own experiment, which has no baseline."""

import json
from dataclasses import replace
from io import StringIO

import pytest

from hearsay.bench.cases import Case, order
from hearsay.bench.comparison.compare import compare_records
from hearsay.bench.record import SizeRecord, shown_stages
from hearsay.bench.request import Options, parse_request
from hearsay.bench.table import bench_tables
from hearsay.terminal.console import plain_console
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from tests.support.bench_records import make_case, make_limits, make_measurement, make_quantiles, make_record
from tests.support.runs import NUM_PARAMETERS, SMALL

CASE = Case(devices=4, params="[b]mine.toml", transport="zmq", radio="digital")


@pytest.fixture
def file(tmp_path):
    file = tmp_path / "mine.toml"
    file.write_text(f'{SMALL}[log]\nsinks = ["tensorboard"]\nkeep_every = 3\n')
    return file


def own_record(*rounds_s):
    measurements = [make_measurement(repeat, round_s) for repeat, round_s in enumerate(rounds_s)]
    return make_record([make_case(CASE, measurements)], file="/somewhere/[b]mine.toml")


def test_request_of_file(file):
    options = Options("", "", "", "", rounds="7", repeats="2", file=file)
    request = parse_request(replace(options, overrides=["devices=5", "transport.shared_memory=false"]))
    [(case, wanted)] = request.experiments.items()
    assert case == Case(devices=5, params="mine.toml", transport="tcp", radio="digital")
    assert (wanted.rounds, wanted.model.hidden) == (5 + 7, (16,))
    assert (wanted.log.sinks, wanted.log.keep_every) == ((), 1)
    assert [step.what for step in order(request)] == [case, case]


def test_options_change_the_file(file):
    options = Options("2,3", "", "gloo", "ideal", rounds="7", repeats="2", method="diloco", compose=True)
    request = parse_request(replace(options, file=file))
    assert [case.devices for case in request.cases] == [2, 2, 3, 3]
    for case, wanted in request.experiments.items():
        assert (wanted.devices, wanted.aggregation.kind) == (case.devices, "tree")
        assert (wanted.transport.kind, wanted.radio.kind) == ("gloo", "ideal")
        assert not wanted.transport.shared_memory
        assert load(file, request.sources[case].overrides) == wanted  # as containers read it


def test_bad_input_leaves_no_files(file, shell):
    faults = {
        (file, "--params", "1M"): "--params: selects built-in cases; with a file use --set model.kind=",
        (file, "--set", "rounds=3"): "--set rounds: a measurement has its own number of rounds",
        (file, "--set", "fault=[{kind='kill', devices=[0], round=1}]"): "has planned faults",
        (file, "--compose", "--set", "transport.kind=memory"): "containers need zmq",
        (file.with_name("none.toml"),): "none.toml: cannot be read",
        ("--set", "devices=4"): "--set devices=4: changes a file or a script",
        ("--compose", "--listen", "tcp://127.0.0.1:1", "--secret", file): "--listen, --compose:",
    }
    for arguments, what in faults.items():
        code, stdout, stderr = shell("bench", "latency", *arguments, "--out", file.parent / "bench")
        assert (code, stdout, len(stderr.splitlines())) == (2, "", 1)
        assert what in stderr
    assert list(file.parent.iterdir()) == [file]


def test_tables_have_no_ratio():
    console = plain_console(width=200, file=StringIO())
    console.print(*bench_tables(own_record(0.02)))
    assert console.file.getvalue().count("[b]mine.toml") == 2
    assert "baseline" not in console.file.getvalue()


def test_pace_is_shown_if_devices_wait_for_it():
    [case] = own_record(0.02).cases
    [measurement] = case.measurements
    times = measurement.all_devices
    unpaced = times.model_copy(update={"stages": times.stages | {"pace": make_quantiles(1e-5)}})
    assert "pace" in shown_stages([case])
    assert "pace" not in shown_stages([make_case(CASE, [make_measurement(0, all_devices=unpaced)])])


def test_noise_shows_in_own_repeats():
    assert own_record(0.100, 0.119).warnings == []
    [noisy], [once] = own_record(0.100, 0.122).warnings, own_record(0.1).warnings
    assert noisy.startswith("NOISY: the median round varied by 22%")
    assert "--repeats 3" in once


def test_files_are_compared_as_measured():
    a, b = own_record(0.100, 0.101, 0.102), own_record(0.200, 0.202, 0.204)
    found = compare_records(a, b, names=("a", "b"))
    [round_] = (one for one in found.differences if one.quantity == "round")
    assert (round_.ratio, round_.real, found.has_baseline) == (pytest.approx(2), True, False)
    built_in = make_record(a.cases, [SizeRecord(size=CASE.size, limits=tuple(map(make_limits, range(3))))])
    with pytest.raises(BadInput, match="no case in common"):
        compare_records(a, built_in, names=("a", "b"))


def warnings_of(a, b):
    return compare_records(a, b, names=("a", "b")).warnings


def with_case(record, **changes):
    return record.model_copy(update={"cases": (record.cases[0].model_copy(update=changes),)})


def test_different_workloads_get_a_warning():
    def on(uses_gpus):
        runs = [make_measurement(repeat, uses_gpus=uses_gpus) for repeat in range(2)]
        return make_record([make_case(CASE, runs)], command=("python", "a.py"), overrides=("x=1", "y=2"))

    a = on(uses_gpus=False)
    others = {
        "command: python a.py in A, python a.py --big in B": a.model_copy(
            update={"command": ("python", "a.py", "--big")}
        ),
        "overrides: y=2 in A, y=3 in B": a.model_copy(update={"overrides": ("x=1", "y=3")}),
        "num_parameters: 100180 in A, 7 in B": with_case(a, num_parameters=7),
        "uses_gpus: False in A, True in B": on(uses_gpus=True),
    }
    for what, b in others.items():
        [warning] = warnings_of(a, b)
        assert what in warning
    assert not warnings_of(a, on(uses_gpus=None))
    assert not warnings_of(a, a.model_copy(update={"overrides": ("y=2", "x=1")}))


@pytest.mark.smoke
@pytest.mark.processes
def test_file_is_measured(file, shell):
    out = file.parent / "bench"
    code, stdout, stderr = shell(
        "bench", "latency", file, "--rounds", "2", "--repeats", "2", "--details", "--json", "--out", out
    )
    assert code == 0, stderr
    found = json.loads(stdout)
    [case] = found["cases"]
    assert (found["file"], found["sizes"], case["num_parameters"]) == (str(file), [], NUM_PARAMETERS)
    assert case["has_correction"] is (load(file).correction != "none")
    assert [len(one["each_device"]) for one in case["measurements"]] == [4, 4]
    assert {path.name for path in out.iterdir()} == {"bench.json", "bench.png"}
    assert "mine.toml has no baseline" in stderr
    assert shell("bench", "compare", out, out)[0] == 0


@pytest.mark.long
@pytest.mark.processes
def test_devices_that_leave_end_the_measurement(file, shell):
    budget = ("--set", "budget.joules=[0.05, 100, 100, 100]")
    code, _, stderr = shell("bench", "latency", file, *budget, "--out", file.parent / "bench")
    assert code == 1
    assert "left the run, so its times are not valid" in stderr
