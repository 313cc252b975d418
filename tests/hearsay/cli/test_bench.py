"""Benchmark calculations: quantiles, order of steps, process usage, baselines, options and records."""

import os
import re
from collections import Counter
from contextlib import nullcontext
from dataclasses import replace
from io import StringIO
from time import process_time

import numpy as np
import psutil
import pytest
from pydantic import ValidationError
from rich.console import Console

from coordinator.control.interrupt import Interrupt
from coordinator.results.history.history import history
from coordinator.results.log.events import Ended, Started
from hearsay.bench import latency
from hearsay.bench import probe as probes
from hearsay.bench.capacity import require_capacity
from hearsay.bench.cases import RADIOS, TRANSPORTS, Case, Size, experiment, order
from hearsay.bench.figure import draw
from hearsay.bench.link import Link
from hearsay.bench.measure import RunMeasurement, times
from hearsay.bench.models import PARAMS, num_parameters, parse_params
from hearsay.bench.period import after_warmup
from hearsay.bench.probe import Probe, Reading, pss_bytes
from hearsay.bench.record import (
    STAGES,
    BenchRecord,
    CaseRecord,
    Environment,
    Limits,
    Measurement,
    Prediction,
    Quantiles,
    SizeRecord,
    Times,
    over_limit,
    read,
    write,
)
from hearsay.bench.request import Options, parse_request
from hearsay.bench.table import bench_tables, heading
from node.bench.baseline import CLASSES, SIZES, Work
from node.workloads.models.build import build
from node.workloads.trained import build_model
from protocol.errors import BadInput, RunError
from protocol.experiment.sections.radio import Radio
from protocol.experiment.sections.runtime import Runtime, Transport
from protocol.host.system import cpu_s
from protocol.radio.link_budget import mean_packet_loss
from tests.support import ROOT
from tests.support.bench_records import (
    CASES,
    drawn_record,
    make_case,
    make_limits,
    make_measurement,
    make_record,
)
from tests.support.builders import make_report, make_stages
from tests.support.data import schema_of

SMALL = Options("4,8", "100k,1.6M", "zmq,memory", "ideal,digital", rounds="10", repeats="4")
STARTED = Started(
    run_id="run-1",
    num_parameters=10,
    payload_bytes=40,
    pids=(1, 2),
    num_samples=(5, 5),
    positions_m=((0.0, 0.0), (1.0, 0.0)),
    edges=(),
    startup_wall_s=1.0,
)


def make_log(stages_s):
    """Return the log of a run from the seconds of its stages, shape (devices, rounds, stages)."""
    reports = [
        make_report(
            device, number, wall_s=sum(row), stages_wall_s=make_stages(**dict(zip(STAGES, row, strict=True)))
        )
        for device, rows in enumerate(stages_s.tolist())
        for number, row in enumerate(rows)
    ]
    return history([STARTED, *reports, Ended(how="finished", rounds=(9, 9), wall_s=1.0)])


def test_quantiles_exclude_warmup():
    seconds = np.random.default_rng(1).lognormal(size=(2, 57, len(STAGES)))
    seconds[:, :5] *= 1000  # a warm-up round that counts would show
    devices = after_warmup(make_log(seconds), 5)
    assert [len(device) for device in devices] == [52, 52]
    kept = seconds[:, 5:]
    cases = [
        (times(devices[0]), kept[:1]),
        (times(devices[1]), kept[1:]),
        (times([*devices[0], *devices[1]]), kept),
    ]
    for found, rows in cases:
        columns = {"round": rows.sum(axis=2)} | {s: rows[..., k] for k, s in enumerate(STAGES)}
        for name, column in columns.items():
            of = found.round if name == "round" else found.stages[name]
            expected = [*np.percentile(column, [50, 95, 99]), column.mean()]
            assert [of.p50, of.p95, of.p99, of.mean] == pytest.approx(expected, rel=1e-12), name


def test_order_of_steps():
    """Each repeat has every step once, in the reverse order of the previous repeat."""
    request = parse_request(SMALL)
    steps = order(request)
    assert len(request.cases) == 16
    assert [step.repeat for step in steps] == [r for r in range(4) for _ in range(16 + 4)]
    repeats = [[step.what for step in steps if step.repeat == r] for r in range(4)]
    assert all(Counter(repeat) == Counter([*request.cases, *request.sizes]) for repeat in repeats)
    assert repeats[0] == repeats[1][::-1] == repeats[2] == repeats[3][::-1]
    places = Counter()
    for number, step in enumerate(steps):
        places[step.what] += number
    assert len(set(places.values())) == 1  # a steady drift affects all steps equally
    for number, what in enumerate(repeats[0]):
        if not isinstance(what, Case):  # a baseline, followed by its cases
            assert {case.size for case in repeats[0][number + 1 : number + 5]} == {what}


def test_cases_match_their_baselines():
    for name in PARAMS:
        settings = experiment(Case(devices=4, params=name, transport="zmq", radio="ideal"), 1)
        baseline = SIZES[name]
        same = build(baseline.model, baseline.sample_shape, CLASSES, seed=1)
        ours = build_model(settings, schema_of(settings))
        assert ours.schema_hash == same.schema_hash
        assert (settings.training.batch_size, settings.training.local_steps) == (baseline.batch_size, 1)
    assert SIZES.keys() == set(PARAMS)


@pytest.mark.parametrize(
    ("text", "name", "number"),
    [
        ("1000", "1k", 1e3),
        ("1.7k", "1.7k", 1700),
        ("2500K", "2.5M", 2.5e6),
        ("1e7", "10M", 1e7),
        ("10g", "10B", 1e10),
    ],
)
def test_any_size(text, name, number):
    assert parse_params(text) == name
    assert num_parameters(name) == pytest.approx(number, rel=0.01)


def test_other_size_matches_its_baseline(monkeypatch):
    case = Case(devices=4, params="30k", transport="zmq", radio="ideal")
    commands = []

    def answer(name, command, interrupt, timeout_wall_s):
        commands.append(command)
        raise RunError("enough")

    monkeypatch.setattr(latency, "output_of", answer)
    with pytest.raises(RunError):
        latency.measure_limits(case.size, rounds=2, repeat=0, interrupt=Interrupt())
    hidden = tuple(map(int, commands[0][commands[0].index("--hidden") + 1 :]))
    baseline = Work(4, "100k", 1, 1, hidden=hidden).size
    settings = experiment(case, 1)
    ours = build_model(settings, schema_of(settings))
    assert ours.schema_hash == build(baseline.model, baseline.sample_shape, CLASSES, seed=1).schema_hash
    assert len(ours.x) == num_parameters("30k")


def test_methods_and_processors():
    options = Options("4", "100k", "zmq,nccl", "ideal", "2", "1", method="diloco,adpsgd", processor="cpu")
    request = parse_request(replace(options, transport="zmq"))
    found = [
        (one.aggregation.kind, one.graph.kind, one.resources.gpus) for one in request.experiments.values()
    ]
    assert found == [("tree", "ring", "none"), ("gossip", "random_pairs", "none")]
    request = parse_request(replace(options, method="", processor="cpu,gpu"))
    found = [(one.transport.kind, one.resources.gpus) for one in request.experiments.values()]
    assert found == [("zmq", "none"), ("zmq", "all"), ("nccl", "all")]


@pytest.mark.parametrize(
    ("changes", "what"),
    [
        (
            {"params": "100k,9B"},
            r"^--params 9B: 8 devices need about 3,4\d\d.\d GB of memory, and 8.0 GB are",
        ),
        ({"params": "10M", "devices": "3", "method": "scaffold"}, None),
        (  # the baseline fits, but the run does not
            {"params": "40M", "devices": "4", "method": "gradient_tracking", "radio": "digital"},
            r"^--params 40M: 4 devices need about 1\d.\d GB of memory",
        ),
        ({"processor": "cpu,gpu"}, r"^--processor gpu: this host has no GPU \(no nvidia-smi\)"),
        ({"transport": "zmq,nccl"}, "^transport.kind = nccl: each device needs a GPU of its own"),
    ],
)
def test_capacity(changes, what, monkeypatch, tmp_path):
    monkeypatch.setattr("protocol.host.memory.free_memory_bytes", lambda: 8e9)
    monkeypatch.setenv("PATH", str(tmp_path))
    request = parse_request(replace(SMALL, **changes))
    with pytest.raises(BadInput, match=what) if what else nullcontext():
        require_capacity(request, Interrupt(), is_local=True)


def test_largest_quickstart_fills_its_batches():
    settings = experiment(Case(devices=128, params="quickstart", transport="zmq", radio="ideal"), 1)
    assert 0.8 * 1797 // settings.devices >= settings.training.batch_size


def test_deadlines_for_slow_hosts():
    """A device that a busy host delays for a minute is slow, not dead."""
    settings = experiment(Case(devices=16, params="1.6M", transport="zmq", radio="digital"), 50)
    assert settings.runtime.liveness_wall_s >= 10 * Runtime().liveness_wall_s
    assert settings.runtime.join_wall_s >= settings.runtime.liveness_wall_s


def test_packet_loss_of_digital_radio():
    settings = experiment(Case(devices=16, params="1.6M", transport="zmq", radio="digital"), 50)
    bits = 8 * settings.codec.packet_bytes
    loss = mean_packet_loss(settings.radio, settings.radio.snr_db, bits)
    assert loss == pytest.approx(0.01, rel=0.1)
    assert (settings.radio.fading, settings.radio.snr) == ("none", "given")


def test_all_transports_and_radios():
    assert set(TRANSPORTS) >= {"zmq", "memory"}
    for transport in TRANSPORTS:
        for radio in RADIOS:
            case = Case(devices=4, params="100k", transport=transport, radio=radio)
            settings = experiment(case, 1)
            assert (settings.transport.kind, settings.radio.kind) == (
                "zmq" if transport == "tcp" else transport,
                radio,
            )
            assert settings.transport.shared_memory == (transport not in ("tcp", "gloo"))
    kinds = [transport for transport in TRANSPORTS if transport != "tcp"]
    for model, key, names in ((Transport, "kind", kinds), (Radio, "kind", RADIOS)):
        with pytest.raises(ValidationError) as refused:
            model(**{key: "none"})
        [fault] = refused.value.errors()
        assert re.findall(r"'(\w+)'", fault["ctx"]["expected"]) == list(names)  # complete


BAD = {
    "not a number": ({"devices": "4,x"}, "--devices x: expected a whole number from 3 to 1,024"),
    "too few for a ring": ({"devices": "2"}, "--devices 2: expected a whole number from 3 to 1,024"),
    "remedy for too few": (
        {"devices": "4,2"},
        "--devices 2: expected a whole number from 3 to 1,024 for the built-in ring; for fewer, name",
    ),
    "an empty value": ({"devices": "4,,8"}, "--devices : expected a whole number"),
    "an unknown size": ({"params": "quikstart"}, "--params quikstart: expected a size such as 25M; did you"),
    "too small a size": ({"params": "25"}, "--params 25: expected a number of parameters from 1k to 10B"),
    "an unknown unit": ({"params": "25MB"}, "--params 25MB: expected a number of parameters"),
    "an unknown method": ({"method": "dilco"}, "--method dilco: unknown value; did you mean 'diloco'?"),
    "nccl on CPUs": ({"transport": "nccl", "processor": "cpu"}, "--transport nccl: needs GPUs"),
    "no radio": ({"radio": ""}, "--radio : unknown value; expected one of"),
    "an unknown transport": ({"transport": "zmp"}, "--transport zmp: unknown value; did you mean 'zmq'?"),
    "an unknown radio": ({"radio": "digitl"}, "--radio digitl: unknown value; did you mean 'digital'?"),
    "one round": ({"rounds": "1"}, "--rounds 1: expected a whole number from 2 to 100,000"),
    "half a round": ({"rounds": "2.5"}, "--rounds 2.5: expected a whole number"),
    "no repeat": ({"repeats": "0"}, "--repeats 0: expected a whole number from 1 to 1,000"),
}


@pytest.mark.parametrize("fault", BAD)
def test_bad_options_are_refused(fault):
    changes, what = BAD[fault]
    with pytest.raises(BadInput) as refused:
        parse_request(Options(**(vars(SMALL) | changes)))
    assert str(refused.value).startswith(what)
    assert "\n" not in str(refused.value)


def test_value_listed_twice_is_measured_once():
    request = parse_request(Options("4,4", "100k,0.1M", "zmq,zmq", "ideal", rounds="2", repeats="1"))
    assert request.cases == (Case(devices=4, params="100k", transport="zmq", radio="ideal"),)


def test_memory_and_cpu_time_of_process():
    full = psutil.Process().memory_full_info()
    assert pss_bytes(os.getpid()) == pytest.approx(full.pss, rel=0.05)
    before = process_time()
    found = cpu_s(os.getpid())
    after = process_time()
    assert before <= found <= after
    with pytest.raises(OSError, match="Invalid argument"):
        cpu_s(2**22 + 1)  # beyond any pid
    with pytest.raises(RunError, match="memory of process 4194305: cannot be read"):
        pss_bytes(2**22 + 1)


@pytest.fixture
def watched(monkeypatch):
    """Probe two devices of 15 rounds with 3 s of CPU time a round; the coordinator has 0.5 s."""
    settings = experiment(Case(devices=4, params="100k", transport="zmq", radio="ideal"), 15)
    probe = Probe(settings.model_copy(update={"devices": 2}))
    clock = {"round": 0.0}
    monkeypatch.setattr(probes, "cpu_s", lambda pid: 1000 * pid + 3 * clock["round"])
    monkeypatch.setattr(probes, "process_time", lambda: clock["round"] / 2)
    monkeypatch.setattr(probes, "pss_bytes", lambda pid: 10 * pid if pid in (1, 2) else 7)

    def receive(rounds, now):
        clock["round"] = now
        for device, number in rounds:
            probe.show(make_report(device, number))
        probe.tick()

    probe.show(STARTED)
    return probe, receive


def test_cpu_time_excludes_warmup(watched):
    probe, receive = watched
    receive([(0, 0), (1, 0)], 50)  # a first round that took as long as fifty
    for number in range(1, 15):
        receive([(0, number), (1, number)], 50 + number)
    usage = probe.usage(warmup_rounds=5)
    assert (usage.devices_cpu_s, usage.coordinator_cpu_s) == pytest.approx((6.0, 0.5))
    assert (probe.devices_pss_bytes, probe.coordinator_pss_bytes) == (30, 7)


def test_cpu_time_of_batched_reports(watched):
    probe, receive = watched
    receive([(device, number) for device in (0, 1) for number in range(8)], 8)
    receive([(device, number) for device in (0, 1) for number in range(8, 15)], 15)
    assert [reading.round for reading in probe.readings] == [-1, 7, 14]
    assert probe.usage(warmup_rounds=5).devices_cpu_s == pytest.approx(6.0)
    # A reading this late leaves too few rounds, so all rounds count.
    probe.readings[1] = Reading(12, 1e9, 0.0)
    assert probe.usage(warmup_rounds=5).devices_cpu_s == pytest.approx(6.0)


def test_cpu_time_of_incomplete_run(watched):
    probe, receive = watched
    receive([(0, number) for number in range(15)], 15)
    with pytest.raises(RunError, match="not all devices reported their last round"):
        probe.usage(warmup_rounds=5)


def test_ratio_to_baseline():
    """A round is compared with the baseline of the same size and repeat."""
    [case, *_] = CASES
    baselines, rounds = (0.01, 0.02, 0.04), (0.03, 0.04, 0.2)  # 3, 2 and 5 times
    limits = tuple(make_limits(repeat, baselines[repeat]) for repeat in (2, 0, 1))
    measured = make_case(case, [make_measurement(repeat, rounds[repeat]) for repeat in (1, 2, 0)])
    other = SizeRecord(size=Size(devices=99, params="1.6M"), limits=tuple(map(make_limits, range(3))))
    record = make_record([measured], [SizeRecord(size=case.size, limits=limits), other])
    assert over_limit(record, measured, "baseline_wall_s") == pytest.approx(3)
    assert over_limit(record, measured, "zmq_wall_s") == pytest.approx(6)
    assert over_limit(make_record([measured]), measured, "baseline_wall_s") is None


def test_warning_about_noisy_machine():
    [case, *_] = CASES
    for longest, noisy in ((1.19, False), (1.22, True)):
        limits = tuple(make_limits(r, 0.01 * f) for r, f in enumerate((1, longest, 1.05)))
        said = make_record((), [SizeRecord(size=case.size, limits=limits)]).warnings
        assert [line.startswith("NOISY") for line in said] == [True] * noisy
        assert all("22%" in line and "4 devices, 100k" in line for line in said)
    [once] = make_record((), [SizeRecord(size=case.size, limits=(make_limits(0),))]).warnings
    assert "--repeats 3" in once


def test_record_round_trip(tmp_path):
    record = drawn_record(1)
    file = tmp_path / "bench.json"
    write(record, file)
    assert read(file) == record
    assert [p.name for p in tmp_path.iterdir()] == ["bench.json"]


@pytest.fixture
def bench(monkeypatch, tmp_path):
    """Run a benchmark of one size and one case in two repeats; a function of the test replaces the steps."""
    steps = []

    def begin(step, at):
        steps.append(at)
        step(len(steps))

    def measure(step):
        def limits(size, *, rounds, repeat, interrupt):
            begin(lambda n: step(n, interrupt), (repeat, size))
            return make_limits(repeat)

        def case(wanted, folder, *, repeat, interrupt, launcher, rounds, own_work):
            [case] = (case for case, one in request.experiments.items() if one is wanted)
            begin(lambda n: step(n, interrupt), (repeat, case))
            return RunMeasurement(make_measurement(repeat), num_parameters=10, frame_bytes=40)

        monkeypatch.setattr(latency, "measure_limits", limits)
        monkeypatch.setattr(latency, "measure_run", case)
        monkeypatch.setattr(latency, "warm_up", lambda *experiments: None)
        monkeypatch.setattr(latency, "busy_cores", lambda: 2.0 if steps else 0.0)  # the steps fill the cores
        monkeypatch.setattr(latency, "cold_startup_wall_s", lambda case, folder, interrupt: 3.0)
        request = parse_request(Options("4", "100k", "zmq", "ideal", rounds="10", repeats="2"))
        made = latency.Bench(request, tmp_path, Interrupt())
        return latency.measure_all(made, lambda step: None), steps

    return measure


def test_record_keeps_measurement_order(bench, tmp_path):
    record, steps = bench(lambda number, interrupt: None)
    [case], [size] = record.cases, record.sizes
    assert steps == [(0, size.size), (0, case.case), (1, case.case), (1, size.size)]
    assert [measurement.repeat for measurement in case.measurements] == [0, 1]
    assert [limits.repeat for limits in size.limits] == [0, 1]
    assert read(tmp_path / "bench.json") == record
    assert (record.cold_startup_wall_s, record.warmup_rounds) == (3.0, 5)
    assert record.environment.busy_cores == 0


def test_interrupt_keeps_measurements(bench, tmp_path):
    def interrupted(number, interrupt):
        interrupt.count += number == 2

    record, steps = bench(interrupted)
    assert len(steps) == 2
    assert [len(case.measurements) for case in record.cases] == [1]
    assert read(tmp_path / "bench.json") == record


def test_failed_step_names_case_and_record(bench, tmp_path):
    def fail(at):
        def step(number, interrupt):
            if number == at:
                raise RunError("no device is left")

        return step

    with pytest.raises(RunError) as failed:
        bench(fail(3))
    kept = tmp_path / "bench.json"
    assert str(failed.value) == (
        f"4 devices, 100k, zmq, ideal: no device is left; earlier measurements are in {kept}"
    )
    assert len(read(kept).cases) == 1
    kept.unlink()
    with pytest.raises(RunError, match=r"^4 devices, 100k, zmq, ideal: no device is left$"):
        bench(fail(3 + 2))  # the first case of the next benchmark, after its baseline
    assert not kept.exists()


def test_invalid_record_is_refused(tmp_path):
    file = tmp_path / "bench.json"
    with pytest.raises(BadInput, match=r"bench.json: cannot be read \(No such file or directory\); expected"):
        read(file)
    for text in ("{", "{}", "[1]", '{"version": 1}'):
        file.write_text(text)
        with pytest.raises(BadInput) as refused:
            read(file)
        assert str(refused.value) == f"{file}: not a bench.json; measure again with hearsay bench latency"


def test_tables():
    record = drawn_record(1)
    console = Console(width=200, file=StringIO())
    console.print(*bench_tables(record), heading(record), sep="\n")
    text = console.file.getvalue()
    assert text.count("memory*") == 2 * 12
    assert text.count(" zmq ") >= 2 * 12
    assert "all devices take turns in one process" in text
    assert "50 rounds per run after 5 warm-up rounds" in text


def test_table_names_ways_of_payloads():
    repeats = ({"shared_memory": 2}, {"shared_memory": 1, "tcp_aes_gcm": 1}, None)
    mixed = [make_measurement(r, large_payload_bytes=ways) for r, ways in enumerate(repeats)]
    record = make_record([make_case(CASES[0], mixed), make_case(CASES[1], mixed[:1])])
    *_, ways = bench_tables(record)[0].columns
    assert list(ways.cells) == ["75% shared_memory\n25% tcp_aes_gcm", "shared_memory"]


def test_figure_of_partial_record(tmp_path):
    whole = drawn_record(1)
    broken_off = make_record(whole.cases[:1])  # without its baseline
    for record in (whole, broken_off):
        draw(record, tmp_path / "bench.png")
        assert (tmp_path / "bench.png").read_bytes().startswith(b"\x89PNG")


def test_names_of_cases_and_sizes():
    case = Case(devices=4, params="100k", transport="zmq", radio="ideal")
    assert (str(case), str(case.size)) == ("4 devices, 100k, zmq, ideal", "4 devices, 100k")
    assert case.size == Size(devices=4, params="100k")


def test_record_keys_are_documented():
    page = (ROOT / "docs/bench-reference.md").read_text(encoding="utf-8")
    table = page.partition("## bench.json")[2].partition("\n\n| field")[2]
    named = {name.lstrip("….") for name in re.findall(r"`(.+?)`", table)}
    models = (BenchRecord, Environment, SizeRecord, Limits, CaseRecord, Measurement, Times, Quantiles, Case)
    models += (Prediction, Link)
    assert {
        name for model in models for name, field in model.model_fields.items() if not field.exclude
    } <= named
