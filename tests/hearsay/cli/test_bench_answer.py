"""The default output of `hearsay bench latency`: one table, and a sentence on the bottleneck."""

import re
from io import StringIO

import pytest

from coordinator.control.interrupt import Interrupt
from hearsay.bench.answer import print_bench
from hearsay.bench.bottleneck import PARTS, bottleneck
from hearsay.bench.cases import Case, Request, experiment
from hearsay.bench.latency import Bench
from hearsay.bench.link import parse_link
from hearsay.bench.record import STAGES, Prediction, SizeRecord, Times
from hearsay.terminal.console import plain_console
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import flat
from protocol.experiment.files.toml_file import load
from protocol.experiment.files.toml_text import TomlText
from tests.support.bench_records import (
    CASES,
    drawn_record,
    experiment_with,
    make_case,
    make_limits,
    make_measurement,
    make_quantiles,
    make_record,
)


def times_of(**stages_s):
    stages = {stage: make_quantiles(stages_s.get(stage, 0.0)) for stage in STAGES}
    return Times(round=make_quantiles(sum(stages_s.values())), stages=stages)


def run_of(*devices, repeat=0, **changes):
    """Return a measurement from the seconds of the stages of each device."""
    means = {stage: sum(one.get(stage, 0) for one in devices) / len(devices) for stage in STAGES}
    each = tuple(times_of(**one) for one in devices)
    busy = {"device_cpu_s": sum(means.values()) / 2}  # four such devices fill two cores
    return make_measurement(repeat, all_devices=times_of(**means), each_device=each, **(busy | changes))


@pytest.fixture
def printed(monkeypatch, tmp_path):
    monkeypatch.setattr("hearsay.bench.figure.draw", lambda record, path: None)

    def show(record, wanted=None, **options):
        request = Request({case.case: wanted or experiment(CASES[0], 9) for case in record.cases}, 4, 3)
        console = plain_console(width=80, file=StringIO())
        print_bench(record, Bench(request, tmp_path, Interrupt()), console, **options)
        return console.file.getvalue().partition("figure: ")[0]

    return show


def test_numbers_of_a_row(printed):
    stages = {"train": 0.005, "encode": 0.001, "air": 0.001, "mix": 0.001, "wait": 0.011, "pace": 0.001}
    case = make_case(CASES[0], [run_of(stages, repeat=repeat) for repeat in range(2)])
    size = SizeRecord(size=case.case.size, limits=(make_limits(0, 0.008), make_limits(1, 0.008)))
    text = " ".join(printed(make_record([case], [size])).split())
    assert text.startswith("Wall-clock time of a round: 4 devices, 100k parameters, zmq, ideal radio")
    assert "training exchange waiting baseline" in text
    assert " 20 30 25% 15% 60% 2.50 Bottleneck: waiting takes 60% of a round, mostly for the CPU" in text
    assert sorted(stage for stages in PARTS.values() for stage in stages) == sorted(STAGES)


def test_default_cases_have_a_line_each(printed):
    record = drawn_record(1, std=0.01, slower={CASES[-1]: 9})
    record = record.model_copy(
        update={
            "cases": [
                make_case(case.case, [run_of({"train": 0.1 + k})]) for k, case in enumerate(record.cases)
            ]
        }
    )
    text = printed(record)
    assert max(map(len, text.splitlines())) <= 80
    assert len(
        re.findall(r"^\d+, \S+, \S+, \w+ +\d+ +\d+ +100% +0% +0% +[\d.]+$", text, re.MULTILINE)
    ) == len(CASES)
    assert "Healthy in the slowest case (16, 1.6M, memory*, digital): training" in text
    assert "p99" not in text
    assert "p99" in printed(record, details=True)


@pytest.mark.parametrize("rounds", [None, 20])
def test_projection_names_the_start_up(printed, rounds):
    record = make_record([make_case(CASES[0], [run_of({"train": 1.0})])], command=("python", "x"))
    text = printed(record.model_copy(update={"planned_rounds": rounds}))
    assert ("includes the start-up" in text) == bool(rounds)


def test_own_names_stay_text(printed):
    case = Case(devices=2, params="[b]:x:.py", transport="zmq", radio="ideal")
    text = printed(make_record([make_case(case, [run_of({"checkpoint": 1.0})])], command=("python", "x")))
    assert "2 devices, [b]:x:.py" in text
    assert "checkpoints\n" in text
    assert "baseline" not in text


WAITS = {"train": 2, "send": 1, "wait": 4}
TRAINS = {"train": 5, "wait": 2}
ADVICE = {
    "more devices than cores": ([WAITS] * 4, "", 2, "mostly for the CPU, since 4 devices share 2 cores"),
    "more threads than cores": ([WAITS] * 4, "runtime.torch_threads=2", 2, "lower runtime.torch_threads"),
    "enough cores": ([WAITS] * 4, "", 4, "waiting takes 57% of a round, for other devices and their"),
    "other hosts": ([WAITS] * 4, "", None, "their messages; set aggregation.overlap_steps"),
    "other hosts with overlap": (
        [WAITS] * 4,
        "aggregation.overlap_steps=1",
        None,
        "raise training.local_steps",
    ),
    "workers": ([WAITS] * 4, "resources.devices_per_process=2", 4, "resources.devices_per_process = 1"),
    "workers on all cores": ([WAITS] * 4, "resources.devices_per_process=2", 2, "process; more cores or"),
    "validation": ([TRAINS] * 4, "validation.fraction=0.1", 4, "training and validation take 71%"),
    "paced": ([{"train": 1, "pace": 9}] * 4, "runtime.clock=paced", 2, "lower runtime.time_scale"),
    "straggler": (
        [WAITS, WAITS, {"train": 7}, WAITS],
        "",
        2,
        "device 2, which trains longest; runtime.round",
    ),
    "straggler among ranks": ([WAITS, {"train": 7}], "transport.kind=gloo", 8, "a faster processor"),
    "server": ([{"mix": 7}, WAITS, WAITS], "method=fedavg", 8, "device 0, which takes longest for its exch"),
    "idle cores": ([TRAINS] * 4, "", 8, "training takes 71% of the time; raise runtime.torch_threads"),
    "training is largest, but not most": (
        [{"train": 4, "send": 3, "wait": 2}] * 4,
        "",
        4,
        "exchange takes 33%",
    ),
    "training on shared cores": ([TRAINS] * 4, "", 2, "4 devices share 2 cores"),
    "radio": ([{"train": 2, "air": 3, "send": 1}] * 4, "", 4, "simulate the radio; radio.kind = ideal"),
    "codec": ([{"train": 2, "encode": 3}] * 4, "codec.kind=int8", 4, "codec.kind = float32"),
    "no codec": (
        [{"train": 2, "encode": 3}] * 4,
        "",
        4,
        "60% of a round; raise training.local_steps and lower rounds",
    ),
    "nobody waits": ([{"train": 1}] * 3 + [{"train": 3}], "method=adpsgd", 8, "training takes 100%"),
    "no deadline": ([WAITS, {"train": 7}], "method=gradient_tracking", 8, "a faster processor"),
    "no deadline with lead": ([WAITS, {"train": 7}], "method=lead", 8, "a faster processor"),
    "codec of the method": ([{"encode": 3}] * 4, "method=sparseloco", 4, "codec; raise training.local_steps"),
    "more epochs": ([WAITS] * 4, "training.local_epochs=1", 4, "raise training.local_epochs"),
    "checkpoints": ([{"train": 2, "checkpoint": 3}] * 4, "", 4, "raise runtime.checkpoint_every"),
}


@pytest.mark.parametrize("name", ADVICE)
def test_bottleneck(name):
    devices, setting, num_cores, expected = ADVICE[name]
    wanted = load(TomlText("devices = 4"), setting.split(), notes=False)
    said = bottleneck(make_case(CASES[0], [run_of(*devices)]), wanted, num_cores).text
    assert expected in said
    assert set(re.findall(r"[a-z]+\.[a-z_]+", said)) <= flat(Experiment()).keys()


def test_gpus_are_not_mistaken_for_cores():
    wanted = Experiment(devices=4)
    waiting, training = (make_case(CASES[0], [run_of(one, uses_gpus=True)]) for one in (WAITS, TRAINS))
    assert "CPU" not in bottleneck(waiting, wanted, 2).text
    assert "training.precision" in bottleneck(training, wanted, 2).text


def test_straggler_of_one_repeat_is_noise():
    runs = [run_of(WAITS, WAITS, {"train": 7}), run_of(WAITS, WAITS, WAITS, repeat=1)]
    assert "device 2" not in bottleneck(make_case(CASES[0], runs), Experiment(devices=3), 2).text


@pytest.mark.parametrize("stages", [WAITS, TRAINS])
def test_idle_cores_are_no_bottleneck(stages):
    case = make_case(CASES[0], [run_of(*[stages] * 4, device_cpu_s=0.001)])
    assert "share 2 cores" not in bottleneck(case, Experiment(devices=4), 2).text


def test_script_need_not_use_the_gpu_that_it_sees():
    wanted = load(TomlText("devices = 4"), notes=False, for_script=True)
    on_cpu, on_gpus = (make_case(CASES[0], [run_of(*[TRAINS] * 4, uses_gpus=one)]) for one in (False, True))
    assert "4 devices share 2 cores" in bottleneck(on_cpu, wanted, 2).text
    assert "autocast" not in bottleneck(on_cpu, wanted, 8).text
    assert "torch.autocast" in bottleneck(on_gpus, wanted, 2).text


@pytest.mark.parametrize(
    ("processors", "label"),
    [(("cpu", "cpu"), "cpu"), (("cuda:0", ""), "gpu"), (("cuda:0", "cpu"), "cpu+gpu")],
)
def test_title_names_the_real_processor_and_the_cores(printed, processors, label):
    text = " ".join(
        printed(make_record([make_case(CASES[0], [run_of(TRAINS, processors=processors)])])).split()
    )
    assert f"100k parameters, {label}, zmq, ideal radio, 2 cores " in text


@pytest.mark.parametrize(("busy_cores", "is_busy"), [(None, False), (0.3, False), (1.0, True)])
def test_busy_host_is_named_above_the_verdict(printed, busy_cores, is_busy):
    record = make_record([make_case(CASES[0], [run_of(TRAINS)])])
    environment = record.environment.model_copy(update={"busy_cores": busy_cores})
    text = printed(record.model_copy(update={"environment": environment}))
    assert text.startswith("BUSY: other programs were using 1.0 of 2 cores") == is_busy
    assert ("BUSY" in text) == is_busy


def test_settings_belong_in_an_own_experiment(printed):
    cases = [make_case(CASES[0], [run_of({"send": 1.0})])]
    built_in = " ".join(printed(make_record(cases)).split())
    assert "; in your own experiment, raise training.local_steps" in built_in
    assert "your own" not in " ".join(printed(make_record(cases, file="mine.toml")).split())


@pytest.mark.parametrize("setting", ["training.local_steps=8", "training.local_epochs=2"])
@pytest.mark.parametrize("for_script", [False, True])
def test_a_run_that_mostly_trains_is_healthy_and_keeps_its_steps(setting, for_script):
    wanted = load(
        TomlText("devices = 4"), [] if for_script else [setting], notes=False, for_script=for_script
    )
    found = bottleneck(make_case(CASES[0], [run_of(*[TRAINS] * 4)]), wanted, 4)
    assert found == ("training takes 71% of the time", True)


@pytest.mark.parametrize(
    ("devices", "period_s", "evaluation_s", "expected"),
    [
        ([TRAINS] * 2, 40, 32, "evaluation takes 80% of the time; raise training.evaluate_every"),
        ([{"train": 1}, {"train": 1, "wait": 9}], 11, 9.9, "evaluation takes 90% of the time"),
        ([TRAINS] * 2, 8.7, 1, "training takes 63% of the time"),
        (
            [{"wait": 1}, {"train": 9}, {"train": 9}],
            10,
            8,
            "training takes 66% of the time",
        ),  # a base station
    ],
)
def test_evaluation_is_named_if_it_takes_longest(devices, period_s, evaluation_s, expected):
    run = run_of(*devices, round_period_wall_s=period_s, evaluation_wall_s=evaluation_s)
    found = bottleneck(make_case(CASES[0], [run]), Experiment(devices=len(devices)), None)
    assert found.text.startswith(expected)
    assert found.is_healthy == expected.startswith("training")


def test_clients_that_are_not_chosen_do_not_make_a_run_unhealthy():
    wanted = experiment_with("devices=4", "method=fedavg", "aggregation.participation=0.25")
    run = run_of(*[{"train": 2.25, "wait": 7.75}] * 4, round_period_wall_s=10, training_wall_s=9)
    assert bottleneck(make_case(CASES[0], [run]), wanted, 4) == ("training takes 90% of the time", True)


def test_the_rounds_of_a_script_follow_from_its_steps():
    wanted = load(TomlText("devices = 4"), notes=False, for_script=True)
    said = bottleneck(make_case(CASES[0], [run_of({"send": 1.0})]), wanted, 4).text
    assert said.endswith("; raise training.local_steps to exchange less often")


def test_fewer_validations_are_no_remedy_for_evaluations():
    run = run_of(TRAINS, TRAINS, round_period_wall_s=40, evaluation_wall_s=32)
    found = bottleneck(make_case(CASES[0], [run]), experiment_with("devices=2", "validation.fraction=0.1"), 2)
    assert found.text.endswith("; raise training.evaluate_every")


@pytest.mark.parametrize("verdict", ["true", "false"])
def test_projection_names_the_training_alone_that_it_lacks(printed, verdict):
    case = make_case(CASES[0], [run_of(TRAINS, projected_wall_s=99)])
    wanted = experiment_with("rounds=9", "validation.fraction=0.1", f"validation.verdict={verdict}")
    text = printed(make_record([case], file="mine.toml", planned_rounds=1000), wanted)
    assert ("validation.verdict" in text) == (verdict == "true")


def test_period_and_predictions_are_printed_and_told_apart(printed):
    predictions = (
        Prediction(override="", link_wall_s=6, period_wall_s=8, projected_wall_s=8000),
        Prediction(override="codec.kind=int8", link_wall_s=2, period_wall_s=4, projected_wall_s=4000),
    )
    more = {"round_period_wall_s": 2, "evaluation_wall_s": 0.5, "local_steps": 4, "projected_wall_s": 2010}
    case = make_case(CASES[0], [run_of({"train": 1.2}, predictions=predictions, **more)])
    text = printed(make_record([case], file="mine.toml", planned_rounds=1000, link=parse_link("1gbit,500us")))
    assert max(map(len, text.splitlines())) <= 80
    heading = "Predicted, not measured, for 1,000 Mbit/s and 0.5 ms one way"
    measured, _, predicted = " ".join(text.split()).partition(heading)
    assert "1,000 rounds" in measured
    assert " 2000 500 25% 33.5 min The projection includes" in measured
    assert "Healthy" not in measured  # the verdict is about the link
    assert "unchanged 8000 2000 75% 2.2 h codec.kind=int8 4000 1000 50% 66.7 min" in predicted
