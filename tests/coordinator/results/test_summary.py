"""Summary, history and consensus distance, from small handwritten logs."""

import pickle
import re
from io import StringIO
from math import inf
from pathlib import Path

import numpy as np
import pytest
from matplotlib.figure import Figure
from rich.console import Console
from safetensors.numpy import save_file

from coordinator.results.figures.drawing import save_whole
from coordinator.results.folder.run_folder import RunFolder, write_whole
from coordinator.results.history import thinning
from coordinator.results.history.consensus import ConsensusMeter, exact_distance
from coordinator.results.history.history import history
from coordinator.results.log.event_log import read_events
from coordinator.results.log.events import Consensus, Died, Ended, Left, Returned, Started
from coordinator.results.log.parts import EVENTS
from coordinator.results.summary.summary import summarise
from coordinator.results.summary.table import summary_table
from protocol.errors import BadInput, Interrupted, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import load
from tests.support.builders import make_cost, make_link, make_report

NAN = float("nan")
STARTED = Started(
    run_id="r",
    num_parameters=2,
    payload_bytes=8,
    pids=(1, 2, 3),
    addresses=("tcp://a:1", "tcp://b:2", "tcp://c:3"),
    num_samples=(1, 1, 1),
    positions_m=((0, 0),) * 3,
    edges=(),
    startup_wall_s=1.5,
)


def report(device, round_, **changes):
    """Return a report with two dropped frames and a virtual time that depends on the device."""
    usual = {
        "bytes_sent": 100,
        "dropped": {"device 9: another run": 2},
        "cost": make_cost(air_s=round_ + device / 10),
        "wall_s": 0.1,
    }
    return make_report(device, round_, run_id="r", **(usual | changes))


def heard(lost, missing="", **changes):
    return make_link(packets_corrupted=1, packets_lost=lost, bit_errors=3, missing=missing, **changes)


def test_summary_of_log():
    events = [
        STARTED,
        report(0, 0, accuracy=0.5, links={1: heard(2), 2: heard(10, "dead")}, wall_s=1.0),
        report(1, 0, accuracy=0.7, links={0: heard(2)}, wall_s=2.0),
        report(2, 0, accuracy=0.0, wall_s=3.0),
        Died(device=2, rounds=1, reason="killed", wall_s=1.0),
        report(0, 1, accuracy=0.6, loss=0.5, links={1: heard(10, "wall")}, wall_s=4.0),
        report(1, 1, accuracy=0.8, loss=0.7, links={0: heard(10, "air")}, wall_s=5.0),
        report(0, 2, accuracy=0.1, loss=9.0, wall_s=6.0),  # a round that device 1 never finished
        Ended(how="stopped", rounds=(3, 2, 1), wall_s=20.0),
    ]
    summary = summarise(history(events), Experiment(devices=3), [], run_dir="here")
    assert summary.devices_lost == (2,)
    assert summary.rounds == 2
    assert summary.accuracy_mean == pytest.approx(0.7)
    assert summary.accuracy_min == pytest.approx(0.6)
    assert summary.loss_mean == pytest.approx(0.6)
    assert summary.packets_sent == 50
    assert summary.packets_lost == 34
    assert summary.packets_corrupted == 5
    assert summary.bit_errors == 15
    assert (summary.frames_missing_dead, summary.frames_missing_wall, summary.frames_missing_air) == (1, 1, 1)
    assert summary.frames_dropped == 12
    assert summary.bytes_sent == 600
    assert summary.round_wall_s_p50 == pytest.approx(3.5)
    assert summary.air_s == pytest.approx(2.0)
    assert summary.wall_s == 20.0
    assert summary.startup_wall_s == 1.5
    assert summary.how == "stopped"
    assert summary.consensus_distance is None


def summary_of(*reports, rounds=2, died=(), **sections):
    """Summarise reports of three devices."""
    deaths = [Died(device=device, rounds=1, reason="killed", wall_s=1.0) for device in died]
    ended = Ended(how="finished", rounds=(rounds,) * 3, wall_s=20.0)
    run = history([STARTED, *reports, *deaths, ended])
    return summarise(run, Experiment(devices=3, **sections), [], run_dir="here")


COST = [
    report(
        device,
        round_,
        cost=make_cost(
            air_s=10.0 * round_ + device, compute_air_s=0.5, slot_wait_air_s=0.25, compute_j=2.0, idle_j=1.0
        ),
        links={
            (device + 1) % 3: heard(0, packets_resent=4, tx_air_s=0.125, tx_j=8.0, rx_j=16.0),
            (device + 2) % 3: heard(0, tx_air_s=0.5, rx_j=32.0),
        },
    )
    for round_ in range(2)
    for device in range(3)
]


def test_simulated_time_and_energy():
    summary = summary_of(*COST)
    assert (summary.clock, summary.valid, summary.invalid_reason) == ("virtual", True, "")
    assert summary.air_s == 12.0  # the slowest clock
    assert summary.compute_air_s == 2 * 0.5  # mean over devices
    assert summary.slot_wait_air_s == 2 * 0.25
    assert summary.tx_air_s == 6 * 0.625  # all devices
    assert summary.packets_resent == 24
    assert summary.joules_compute == 12.0
    assert summary.joules_tx == 48.0
    assert summary.joules_rx == 6 * 48.0
    assert summary.joules_idle == 6.0
    assert summary.joules == 12.0 + 48.0 + 6 * 48.0 + 6.0
    assert summary.joules_per_device == (118.0,) * 3
    assert summary.joules_per_link == {"0-1": 112.0, "0-2": 112.0, "1-2": 112.0}


def test_energy_and_clock_of_dead_device():
    summary = summary_of(*COST, died=[2])
    assert summary.devices_lost == (2,)
    assert summary.air_s == 11.0
    assert summary.joules == summary_of(*COST).joules
    assert summary.joules_per_device == (118.0,) * 3


def test_devices_that_left_early():
    reports = [
        report(d, r, accuracy=0.5 + 0.1 * d + 0.01 * r) for r in range(2) for d in range(3) if d or not r
    ]
    gone = Left(device=0, rounds=1, reason="0.1 J of its 1 J are left")
    ended = Ended(how="finished", rounds=(1, 2, 2), wall_s=20.0)
    summary = summarise(history([STARTED, *reports, gone, ended]), Experiment(devices=3), [], run_dir="here")
    assert (summary.devices_left, summary.devices_lost, summary.rounds) == ((0,), (), 2)
    assert summary.accuracy_mean == pytest.approx((0.5 + 0.61 + 0.71) / 3)
    all_left = [gone, *(gone.model_copy(update={"device": d, "rounds": 2}) for d in (1, 2))]
    summary = summarise(
        history([STARTED, *reports, *all_left, ended]), Experiment(devices=3), [], run_dir="here"
    )
    assert (summary.devices_left, summary.rounds) == ((0, 1, 2), 1)
    assert summary.accuracy_mean == pytest.approx((0.5 + 0.61 + 0.71) / 3)


def test_run_without_rounds():
    summary = summary_of(rounds=0)
    assert summary.air_s == summary.joules == summary.tx_air_s == summary.compute_air_s == 0
    assert summary.joules_per_device == (0, 0, 0)
    assert summary.joules_per_link == {}


def test_wall_clock_has_no_simulated_cost():
    summary = summary_of(*COST, runtime={"clock": "wall"})
    nothing = (None,) * 4
    assert (summary.air_s, summary.compute_air_s, summary.tx_air_s, summary.slot_wait_air_s) == nothing
    assert (summary.joules_compute, summary.joules_tx, summary.joules_rx, summary.joules_idle) == nothing
    assert summary.joules is None
    assert summary.joules_per_device == ()
    assert summary.joules_per_link == {}
    assert summary.valid
    assert summary.packets_resent == 24  # counts are kept


def paced(num_reports, missed):
    """Summarise paced rounds of two deadlines each; missed: number of missed deadlines."""
    reports = [
        report(0, round_, deadlines_missed=missed // num_reports + (round_ < missed % num_reports))
        for round_ in range(num_reports)
    ]
    return summary_of(*reports, runtime={"clock": "paced", "time_scale": 0.5, "deadline_slack_wall_s": 0.125})


def test_paced_run_with_missed_deadlines():
    """Runs are valid up to 1 % of missed deadlines."""
    assert paced(100, 0).valid
    assert (paced(100, 2).valid, paced(100, 2).deadlines_missed) == (True, 2)
    late = paced(100, 3)
    assert (late.valid, late.deadlines_missed) == (False, 3)
    assert late.invalid_reason == (
        "3 of 200 deadlines were missed by more than 0.125 s: this host is too slow for runtime.time_scale = "
        "0.5, or the run was suspended "
        '(if local steps are slower than their model, set device.compute = "wall" to count real time)'
    )
    assert not paced(10, 1).valid
    assert paced(10, 20).invalid_reason.startswith("20 of 20 deadlines")


@pytest.mark.parametrize(
    ("num_late", "is_valid", "warns"), [(1, True, False), (3, True, True), (4, False, False)]
)
def test_late_rounds_with_wall_time(num_late, is_valid, warns):
    reports = [report(0, round_, deadlines_missed=int(round_ < num_late)) for round_ in range(9)]
    summary = summary_of(*reports, runtime={"clock": "paced"}, device={"compute": "wall"})
    late = f"{num_late} of 9 rounds of device 0 took over 10% longer"
    assert summary.valid == is_valid
    assert (late in summary.invalid_reason) != is_valid
    assert any(late in line for line in summary.warnings) == warns


def test_deadlines_matter_to_paced_clock_only():
    assert summary_of(report(0, 0, deadlines_missed=2)).valid
    assert not summary_of(report(0, 0, deadlines_missed=2), runtime={"clock": "paced"}).valid
    assert summary_of(rounds=0, runtime={"clock": "paced"}).valid


def printed(summary):
    """Return the lines of a summary's table, with single spaces."""
    console = Console(width=200, file=StringIO())
    console.print(summary_table(summary))
    return [" ".join(line.replace("│", " ").split()) for line in console.file.getvalue().splitlines()]


def test_a_base_station_is_not_counted_as_a_learner():
    experiment = Experiment(devices=3, aggregation={"kind": "server", "server_trains": False})
    events = [STARTED, Ended(how="finished", rounds=(0, 0, 0), wall_s=1.0)]
    summary = summarise(history(events), experiment, [], run_dir="here")
    reach = summary.reach.model_copy(update={"devices": (2, 2, 2)})
    summary = summary.model_copy(update={"reach": reach})
    assert "reach (devices) 2 of 2" in printed(summary)
    for with_data, is_named in ((3, True), (2, False)):  # the baseline keeps relays, but no base station
        isolated = summary.model_copy(update={"base_stations": 3 - with_data})
        compared = summary.model_copy(update={"compare": {"isolated": isolated}})
        assert ("split into more parts than the 2 of the run" in " ".join(printed(compared))) == is_named


def links(*missing, attempts=0, events=(), fault=()):
    """Summarise rounds of devices 0 and 1; missing: reason for missing frames between them in each round."""
    rounds = [
        report(d, r, links={1 - d: heard(0, why, attempts=attempts), 2: heard(0, "")})
        for r, why in enumerate(missing)
        for d in (0, 1)
    ]
    return summary_of(*events, *rounds, rounds=len(missing), fault=fault)


def test_silent_link_invalidates_run():
    summary = links("wall", "wall")
    assert not summary.valid
    assert summary.invalid_reason.startswith(
        "no frame arrived in any round from device 0 to 1 (tcp://b:2), from device 1 to 0 (tcp://a:1): "
    )


@pytest.mark.parametrize(
    ("sources", "num_used", "is_valid"), [((), 2, True), ((), 3, False), (None, 2, False)]
)
def test_rarely_used_link_of_a_tree_may_be_silent_if_reach_is_known(sources, num_used, is_valid):
    silent = {1: heard(0, "wall", attempts=0)}
    rounds = [
        report(0, r, sources=sources, links={2: heard(0)} | (silent if r < num_used else {}))
        for r in range(4)
    ]
    assert summary_of(*rounds, rounds=4, aggregation={"kind": "tree"}).valid is is_valid


def test_planned_fault_explains_silent_link():
    reason = links("wall", "wall", fault=({"kind": "mute", "devices": (0,), "round": 0},)).invalid_reason
    assert "from device 0 to 1" not in reason
    assert "from device 1 to 0" in reason


def test_device_that_returned_may_be_out_of_step():
    returned = Returned(device=1, incarnation=1, pid=2, wall_s=0.0)
    assert links("wall", "wall", events=[returned]).valid


@pytest.mark.parametrize("other", ["", "air", "dead"])
def test_link_with_other_losses_is_valid(other):
    assert links("wall", other, "wall").valid


def test_link_without_answers_is_valid():
    """The opposite direction is silent, and is reported instead."""
    assert links("wall", "wall", attempts=1).valid


def test_silent_link_to_lost_device_is_valid():
    silent = report(0, 0, links={1: heard(0, ""), 2: heard(0, "wall", attempts=0)})
    assert not summary_of(silent).valid
    assert summary_of(silent, died=[2]).valid


def test_many_silent_links_are_counted():
    silent = heard(0, "wall", attempts=0)
    rounds = [report(d, 0, links={o: silent for o in range(3) if o != d}) for d in range(3)]
    assert "from device 0 to 2 (tcp://c:3) and 4 more: check" in summary_of(*rounds).invalid_reason


DIVERGED = {"loss": {"loss": NAN}, "test loss": {"test_loss": inf}, "parameters": {"finite": False}}


@pytest.mark.parametrize("sign", DIVERGED.values(), ids=DIVERGED)
def test_divergence_invalidates_run(sign):
    sound = [report(device, round_) for round_ in range(2) for device in range(3)]
    diverged = report(1, 2, **sign), report(0, 3, **sign), report(1, 3, **sign)
    summary = summary_of(*sound, *diverged)
    assert summary.devices_diverged == {0: 3, 1: 2}
    assert summary.invalid_reason == (
        "training diverged on 2 of 3 devices, first on device 1 in round 3 of 30: parameters or losses are "
        "not finite; lower training.learning_rate (now 0.1)"
    )
    studied = summary_of(*diverged, training={"allow_divergence": True})
    assert (studied.valid, studied.devices_diverged) == (True, {0: 3, 1: 2})


@pytest.mark.parametrize(
    ("sections", "causes"),
    [
        ({"training": {"momentum": 0.9}}, ["training.learning_rate (", "training.momentum (now 0.9)"]),
        ({"radio": {"bad_packets": "accept"}}, ["training.learning_rate (", "radio.max_abs_value (now 1000"]),
        ({"radio": {"kind": "analog"}}, ["training.learning_rate (", "aggregation.step (now 1:"]),
        ({"radio": {"kind": "ideal", "bad_packets": "accept"}}, ["training.learning_rate ("]),
    ],
)
def test_causes_of_divergence_are_named(sections, causes):
    advice = summary_of(report(0, 0, finite=False), **sections).invalid_reason.partition("; lower ")[2]
    named = advice.split(" or ")
    assert len(named) == len(causes)
    assert all(one.startswith(cause) for one, cause in zip(named, causes, strict=True))


def test_all_reasons_are_given():
    late = report(0, 0, deadlines_missed=2, links={1: heard(0, "wall", attempts=0)})
    first, second = summary_of(late, runtime={"clock": "paced"}).invalid_reason.split("; ")
    assert first.startswith("2 of 2 deadlines")
    assert second.startswith("no frame")


def test_values_out_of_range_are_counted_with_a_remedy():
    summary = summary_of(
        *(report(k, 0, values_out_of_range=600) for k in range(2)), codec={"kind": "float16"}
    )
    assert summary.values_out_of_range == 1200
    assert "values out of the codec's range 1,200" in printed(summary)
    [warning] = summary.warnings
    assert "1,200 of the values sent: they were clipped at 65,504" in warning
    assert 'use codec.kind = "float32"' in warning


@pytest.mark.parametrize("diverged", [False, True])
def test_packets_that_encoding_made_infinite_get_a_warning(diverged):
    summary = summary_of(
        report(0, 0, links={1: heard(0, packets_not_finite=3)}), report(1, 0, finite=not diverged)
    )
    assert [warning[:24] for warning in summary.warnings] == (
        [] if diverged else ["3 packets were not mixed"]
    )


def test_table_shows_validity():
    compared = paced(100, 2).model_copy(update={"compare": {"ideal": paced(100, 3)}})
    assert "results valid INVALID" in printed(compared)
    assert compared.all_invalid_reasons() == f"ideal: {paced(100, 3).invalid_reason}"
    assert paced(100, 2).all_invalid_reasons() == ""


def test_table_does_not_approve_results_with_a_warning():
    summary = summary_of().model_copy(update={"warnings": ("the loss grows",)})
    assert summary.valid
    assert "results valid, see warnings" in printed(summary)


@pytest.mark.parametrize(
    ("loss", "text"), [(2039620798985011.5, "2.04e+15"), (-3e9, "-3e+09"), (12.5, "12.5000")]
)
def test_huge_numbers_have_an_exponent(loss, text):
    summary = summary_of().model_copy(
        update={"loss_mean": loss, "score_mean": 2e15, "rounds_of_scripts": (1,)}
    )
    assert f"last training loss, mean {text}" in printed(summary)
    assert summary.headline().endswith(" 2e+15")


def test_table_shows_energy_and_simulated_time():
    lines = printed(summary_of(*COST))
    assert "simulated time (s) 12.00" in lines
    assert "airtime, all devices (s) 3.75" in lines
    assert "energy, all devices (J) 354" in lines
    assert {"computing (J) 12", "sending (J) 48", "receiving (J) 288", "idling (J) 6"} <= set(lines)
    assert "packets retransmitted 24" in lines
    assert "packets with CRC errors 12 (8.33%)" in lines  # of all 144 transmissions


def test_table_begins_with_the_score_unless_it_is_invalid():
    valid = summary_of(*COST).model_copy(update={"score_mean": 0.5})
    assert printed(valid)[4] == "learning"
    assert printed(valid)[5].startswith("test accuracy, mean")
    assert printed(valid.model_copy(update={"valid": False}))[4:6] == ["status", "results INVALID"]


def test_table_counts_missing_frames_only_if_there_are_any():
    summary = summary_of(*COST).model_copy(update={"frames_missing_air": 0, "frames_missing_dead": 1200})
    assert [line for line in printed(summary) if line.startswith("frames")] == [
        "frames of lost or ended devices 1,200"
    ]


def test_table_says_that_an_ideal_radio_costs_nothing():
    compared = summary_of(*COST).model_copy(update={"compare": {"ideal": summary_of()}})
    assert "also no airtime or radio energy" in " ".join(printed(compared))


def test_table_with_wall_clock():
    lines = printed(summary_of(*COST, runtime={"clock": "wall"}))
    assert not any("simulated" in line or "(J)" in line for line in lines)
    compared = summary_of(*COST).model_copy(
        update={"compare": {"real": summary_of(runtime={"clock": "wall"})}}
    )
    assert "energy, all devices (J) 354 -" in printed(compared)


def test_table_of_compared_runs():
    compared = paced(100, 3).model_copy(update={"compare": {"ideal": summary_of(*COST)}})
    lines = printed(compared)
    assert "packets retransmitted 0 24" in lines
    assert "results INVALID valid" in lines


def test_incomplete_logs():
    run = history([STARTED, report(0, 0), report(1, 0), report(0, 1)])
    assert run.ended.how == "stopped"
    assert run.ended.rounds == (2, 1, 0)
    with pytest.raises(RunError, match="never started"):
        history([])


def test_memory_does_not_grow_with_rounds(monkeypatch):
    monkeypatch.setattr(thinning, "MAX_SAMPLED", 100)
    run, sizes = history([STARTED]), []
    for rounds in (range(1000), range(1000, 4000)):
        for round_ in rounds:
            for device in range(3):
                run.add(report(device, round_, accuracy=0.5, links={(device + 1) % 3: heard(1)}))
            run.add(Consensus(round=round_, distance=1.0, devices=3))
        sizes.append(len(pickle.dumps(run)))
    assert run.num_reports == 12_000
    assert sizes[1] == pytest.approx(sizes[0], rel=0.01)


def test_consensus_meter():
    meter = ConsensusMeter(3, num_values=8)  # two of eight coordinates are sampled: squares count fourfold
    x = np.array([[0.0, 0.0], [3.0, 0.0], [0.0, 3.0]], dtype=np.float32)
    assert meter.add(0, 0, x[0]) == []
    assert meter.add(1, 0, x[0]) == []
    assert meter.add(0, 2, x[2]) == []
    [(round_, distance, devices)] = meter.add(0, 1, x[1])
    expected = np.sqrt(4 * ((x - x.mean(0)) ** 2).sum(1).mean())
    assert (round_, devices) == (0, 3)
    assert distance == pytest.approx(expected)
    assert meter.add(1, 1, x[1]) == []
    [(round_, distance, devices)] = meter.lose(2)
    assert (round_, devices) == (1, 2)
    assert distance == pytest.approx(np.sqrt(4 * 1.5**2))


def test_consensus_meter_with_lost_report():
    meter = ConsensusMeter(2, num_values=1)
    x = np.zeros(1, dtype=np.float32)
    assert meter.add(0, 0, x) == []
    assert meter.add(1, 0, x) == []
    assert [(r, n) for r, _, n in meter.add(1, 1, x)] == [(0, 1), (1, 2)]


def test_sampled_distance_is_unbiased():
    rng = np.random.default_rng(1)
    x = rng.standard_normal((4, 1000)).astype(np.float32) * np.linspace(0, 3, 1000, dtype=np.float32)
    whole = ((x - x.mean(0)) ** 2).sum(1).mean()
    squares = []
    for trial in range(400):
        meter, sample = ConsensusMeter(4, 1000), np.sort(rng.choice(1000, 50, replace=False))
        squares += [
            distance**2
            for device in range(4)
            for _, distance, _ in meter.add(trial, device, x[device, sample])
        ]
    # The mean of 400 estimates lies within 4 standard errors of the truth.
    assert len(squares) == 400
    assert abs(np.mean(squares) - whole) < 4 * np.std(squares) / 20


def test_exact_distance_from_parameter_files(tmp_path):
    x = [{"w": np.full((2, 2), k, np.float32), "b": np.zeros(3, np.float32)} for k in (0, 2)]
    files = [tmp_path / f"device-{k}.safetensors" for k in range(2)]
    for parameters, file in zip(x, files, strict=True):
        save_file(parameters, file)
    assert exact_distance(files) == pytest.approx(2.0)  # each is 1 off the mean in 4 coordinates
    assert exact_distance(files[:1]) == 0
    assert exact_distance([]) is None


def test_summary_with_broken_parameter_file(tmp_path, capsys):
    files = [tmp_path / f"device-{k}.safetensors" for k in range(2)]
    save_file({"w": np.zeros(3, np.float32)}, files[0])
    files[1].write_bytes(b"half of it")
    run = history([STARTED, *(report(k, 0) for k in range(3))])
    assert summarise(run, Experiment(devices=3), files, run_dir="here").consensus_distance is None
    [line] = capsys.readouterr().err.splitlines()
    assert re.fullmatch(
        rf"hearsay: {files[1]}: cannot be read \(.+\); the consensus distance is unknown", line
    )


def test_run_folder_round_trip(tmp_path):
    experiment = Experiment(devices=3, name="x")
    nan = report(0, 0, loss=float("nan"))
    with RunFolder.create(experiment, tmp_path / "run") as folder:
        for event in (STARTED, nan.model_dump_json().encode(), Consensus(round=0, distance=1.0, devices=3)):
            folder.log.append(event)
        assert folder.run_id.startswith("x-")
    events = list(read_events(tmp_path / "run"))
    assert [event.kind for event in events] == ["started", "report", "consensus"]
    assert np.isnan(events[1].loss)
    assert load(tmp_path / "run" / "experiment.toml") == experiment
    head = (tmp_path / "run" / "experiment.toml").read_text().splitlines()[:2]
    assert head[0].startswith("# hearsay 0.")
    assert ", git " in head[0]


def test_incomplete_and_damaged_log_lines(tmp_path):
    line = STARTED.model_dump_json().encode()
    (tmp_path / EVENTS).write_bytes(line + b"\n" + line[:20])
    assert len(list(read_events(tmp_path))) == 1
    (tmp_path / EVENTS).write_bytes(line + b"\n" + line[:20] + b"\n")
    with pytest.raises(BadInput, match=r"events\.jsonl:2"):
        list(read_events(tmp_path))
    with pytest.raises(BadInput, match="not the folder of a run"):
        list(read_events(tmp_path / "nowhere"))


@pytest.mark.parametrize("fault", [BadInput("x"), Interrupted()])
def test_folder_is_removed_if_run_never_began(tmp_path, fault):
    with pytest.raises(type(fault)), RunFolder.create(Experiment(), tmp_path / "run"):
        raise fault
    assert not (tmp_path / "run").exists()


def test_existing_folder_is_kept(tmp_path):
    with pytest.raises(Interrupted), RunFolder.create(Experiment(), tmp_path):
        raise Interrupted
    assert tmp_path.is_dir()
    assert not list(tmp_path.iterdir())


def full_disk(*_, **__):
    raise OSError(28, "No space left on device")


def test_full_disk_at_end(tmp_path, monkeypatch):
    monkeypatch.setattr(Figure, "savefig", full_disk)
    with pytest.raises(RunError, match=r"report\.png: cannot be written \(No space left on device\)"):
        save_whole(Figure(), tmp_path / "report.png")
    monkeypatch.setattr(Path, "write_text", full_disk)
    with pytest.raises(RunError, match=r"summary\.json: cannot be written \(No space left on device\)"):
        write_whole(tmp_path / "summary.json", "{}")
    assert not list(tmp_path.iterdir())


def test_full_disk_at_start(tmp_path, monkeypatch):
    monkeypatch.setattr(Path, "write_text", full_disk)
    with pytest.raises(BadInput, match="No space left"), RunFolder.create(Experiment(), tmp_path / "run"):
        pytest.fail("there is no folder to run in")
    assert not (tmp_path / "run").exists()


def fail_after_log(path):
    with RunFolder.create(Experiment(), path) as folder:
        (folder.logs / "process-0.log").write_text("why")
        raise RunError("x")


def test_failed_run_keeps_logs(tmp_path):
    with pytest.raises(RunError):
        fail_after_log(tmp_path / "run")
    assert (tmp_path / "run" / "logs" / "process-0.log").read_text() == "why"
