"""Logs of sites without a coordinator, and the run that `hearsay report` merges them into."""

import json
import shutil
from itertools import chain, count

import numpy as np
import pytest
from rich.console import Console
from typer.testing import CliRunner

import hearsay
from coordinator.network.network import lay_out
from coordinator.results.log.event_log import read_events
from coordinator.results.sites.log_format import has_sample
from coordinator.results.sites.merge import merge_sites, merged_run
from coordinator.results.summary.table import print_summary
from hearsay.cli.app import app
from hearsay.standalone import site_log
from hearsay.standalone.site_log import SiteLog
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.graph import Graph
from protocol.experiment.sections.learning import Training
from protocol.wire.messages.from_coordinator import DeviceDied, DeviceReturned, Welcome
from protocol.wire.messages.from_device import ClientScore, Done, Failed, Scored
from tests.support.builders import make_link, make_neighbour, make_ready, make_report, make_start

RING = Experiment(devices=3, rounds=20, graph=Graph(kind="ring"))
KEY = "5a" * 32


@pytest.fixture(autouse=True)
def without_git(monkeypatch):
    """Spare each log a process."""
    monkeypatch.setattr("coordinator.results.folder.run_folder.git_revision", lambda: "unknown")


def welcome_of(device, experiment=RING, run_id="run-1"):
    return Welcome(
        run_id=run_id, correction_epoch=0, device=device, incarnation=0, experiment=experiment, run_dir=""
    )


def process(
    parent,
    device,
    rounds=range(20),
    end="done",
    *,
    run_id="run-1",
    loss=1.0,
    news=(),
    experiment=RING,
    processor="cpu",
    **place,
):
    """Write the log of a process whose ten parameters all equal its device number."""
    folder = parent / f"site{device}"
    with SiteLog.open(folder, welcome_of(device, experiment, run_id), **place) as log:
        log.add(make_ready(device, public_key=KEY, num_samples=10 + device, processor=processor))
        log.start(make_start(make_neighbour(public_key=KEY, relay_ticket="abcdef")), lay_out(RING))
        for round_ in rounds:
            links = {other: make_link() for other in range(3) if other != device}
            report = make_report(device, round_, run_id=run_id, loss=loss, links=links, wall_s=1.0)
            log.add(report, np.full(10, device, "<f4").tobytes())
        for message in news:
            log.add(message)
        if end in ("done", "stopped"):
            log.add(
                Done(
                    run_id=run_id,
                    device=device,
                    rounds=rounds.stop,
                    parameters="",
                    was_stopped=end == "stopped",
                )
            )
        elif end:
            log.add(Failed(reason=end))
    return folder


def log_of(folder):
    return folder / "site-log" / "process-1.jsonl"


def merged(*folders):
    return hearsay.load(merged_run(folders))


def events(run, *kinds):
    return [event for event in read_events(run.folder) if event.kind in kinds]


@pytest.mark.parametrize("is_site", [False, True])
def test_only_ranks_log_the_scores_of_their_clients(tmp_path, is_site):
    ann = ClientScore(client=0, name="ann", device=None, num_samples=9, num_test=3, metrics={"accuracy": 0.5})
    news = [Scored(device=0, clients=(ann,))]
    folders = [process(tmp_path, k, news=news * (k == 0), is_site=is_site) for k in range(3)]
    assert ('"ann"' in log_of(folders[0]).read_text()) != is_site
    assert merged(*folders).clients["name"].tolist() == ([] if is_site else ["ann"])


def test_sites_give_the_results_that_a_coordinator_recorded(whole_run, tmp_path):
    recorded = hearsay.load(whole_run().out)
    experiment, started, parent = recorded.experiment, recorded.history.started, tmp_path / "sites"
    for device in range(experiment.devices):
        folder = parent / f"site{device}"
        with SiteLog.open(folder, welcome_of(device, experiment, started.run_id)) as log:
            sizes = {"num_parameters": started.num_parameters, "payload_bytes": started.payload_bytes}
            log.add(make_ready(device, num_samples=started.num_samples[device], **sizes))
            start = make_start(
                correction_step=started.correction_step, flops_per_sample=started.flops_per_sample
            )
            log.start(start, lay_out(experiment))
            for report in recorded.history.reports:
                if report.device == device:
                    log.add(report)
            log.add(Done(run_id=started.run_id, device=device, rounds=experiment.rounds, parameters=""))
        for name in (f"device-{device}.safetensors", "data.json"):
            shutil.copy(recorded.folder / name, folder)

    result = CliRunner().invoke(app, ["report", str(parent), "--no-figure", "--json"])

    assert result.exit_code == 0, result.output
    run = hearsay.load(json.loads(result.stdout)["run_dir"])
    of_hosts = {"run_dir", "wall_s", "startup_wall_s", "pids", "large_payload_bytes", "stragglers"}
    assert run.summary.model_dump(exclude=of_hosts) == recorded.summary.model_dump(exclude=of_hosts)
    assert run.history.started.edges == started.edges
    assert run.links.equals(recorded.links)
    assert run.model().state_dict().keys() == recorded.model().state_dict().keys()


def test_warnings_of_sites_reach_the_merged_summary(tmp_path):
    for device in range(3):
        report = make_report(device, 19, run_id="run-1", warnings=("early",))
        done = Done(run_id="run-1", device=device, rounds=20, parameters="", warnings=("late",) * device)
        process(tmp_path, device, range(19), end="", news=(report, done))
    assert {"devices 0, 1, 2: early", "devices 1, 2: late"} <= set(hearsay.load(tmp_path).summary.warnings)


def test_deaths_returns_and_late_joins_are_ordered_by_round_whatever_the_clocks(tmp_path, monkeypatch):
    def on_host(clock_s, *arguments, **options):
        # After the start, each process waits for its neighbours; then a line takes a second.
        ticks = chain([clock_s] * 3, count(clock_s + 100 + clock_s % 7))
        monkeypatch.setattr(site_log, "monotonic", lambda: next(ticks))
        process(tmp_path, *arguments, **options)

    on_host(10**9, 0)
    on_host(5, 1, range(6), end="")
    on_host(-(10**6), 1, range(9, 12), end="out of memory")
    on_host(77, 1, range(15, 20))
    on_host(0, 2, range(4, 20))
    process(tmp_path, 0, range(0), end="")  # started again after the end

    run = hearsay.load(tmp_path)

    changes = [(e.kind, e.device, e.wall_s) for e in events(run, "joined", "died", "returned")]
    assert changes == [
        ("joined", 2, 4),
        ("died", 1, 6),
        ("returned", 1, 9),
        ("died", 1, 12),
        ("returned", 1, 15),
    ]
    assert [e.reason for e in events(run, "died")] == ["its process was killed", "out of memory"]
    summary = run.summary
    assert (summary.how, summary.rounds, summary.wall_s, summary.devices_lost) == ("finished", 20, 20, ())
    assert run.history.started.num_samples == (10, 11, 12)
    present = [[0, 1]] * 4 + [[0, 1, 2]] * 2 + ([[0, 2]] * 3 + [[0, 1, 2]] * 3) * 2 + [[0, 1, 2]] * 2
    distances = [event.distance for event in events(run, "consensus")]
    assert distances == pytest.approx([np.sqrt(10 * np.var(devices)) for devices in present])


def test_rounds_that_were_done_again_count_once(tmp_path):
    for device in range(3):
        process(tmp_path, device, range(12), end="", loss=5.0)
        process(tmp_path, device, range(10, 20), loss=2.0)
    run = merged(tmp_path)
    assert [e.loss for e in events(run, "report") if e.device == 1] == [5.0] * 10 + [2.0] * 10
    assert "repeated by devices 0, 1, 2" in run.summary.warnings[0]


@pytest.mark.parametrize(
    ("ends", "how", "lost", "has_ended"),
    [
        ([(20, "done"), (19, ""), (5, "done")], "finished", (1, 2), True),
        ([(9, ""), (10, ""), (9, "")], "stopped", (), False),
        ([(9, "done"), (10, "done"), (2, "")], "stopped", (2,), True),
        ([(9, "broken"), (9, ""), (9, "")], "failed", (0,), True),
    ],
)
def test_how_a_run_ended(tmp_path, ends, how, lost, has_ended):
    for device, (rounds, end) in enumerate(ends):
        process(tmp_path, device, range(rounds), end)
    run = merged(tmp_path)
    assert (run.summary.how, run.summary.devices_lost, run.history.has_ended) == (how, lost, has_ended)


@pytest.mark.parametrize(("end", "how"), [("done", "finished"), ("stopped", "stopped")])
def test_loops_of_scripts_may_differ_in_length(tmp_path, end, how):
    scripts = Experiment(devices=3, graph=RING.graph, training=Training(loop="script"))
    for device in range(3):
        process(tmp_path, device, range(4 + device), end, experiment=scripts)
    run = merged(tmp_path)
    assert (run.summary.how, run.summary.rounds_of_scripts, run.summary.devices_lost) == (how, (4, 5, 6), ())
    assert len(events(run, "finished")) == 3 * (how == "finished")


def test_a_merge_says_why_sites_failed(tmp_path, capsys):
    for device, end in enumerate(("", "no such column", "out of memory")):
        process(tmp_path, device, range(2), end)
    print_summary(merged(tmp_path).summary, Console())
    printed = capsys.readouterr()
    assert "devices 1, 2 failed, the first with 'no such column'" in printed.err
    assert "(failed)" in printed.out


def test_a_merge_warns_of_a_script_that_trained_alone(tmp_path, capsys):
    scripts = Experiment(devices=3, graph=RING.graph, training=Training(loop="script"))
    for device, rounds in enumerate((4, 4, 9)):
        process(tmp_path, device, range(rounds), experiment=scripts)
    merged(tmp_path)
    assert "device 2 trained alone for its last 5 of 9 rounds" in capsys.readouterr().err


@pytest.mark.parametrize("is_site", [True, False])
def test_a_merge_shows_the_waiting_of_sites_but_not_of_ranks(tmp_path, is_site):
    for device in range(3):
        process(tmp_path, device, is_site=is_site)
    assert (merged(tmp_path).summary.waiting is not None) == is_site


def test_a_missing_site_is_named_and_can_be_added(tmp_path, capsys):
    second, third = process(tmp_path, 1), process(tmp_path, 2)
    run = merged(second, third, second)
    assert run.summary.devices_absent == (0,)
    assert "no log of device 0" in capsys.readouterr().err
    (run.folder / "notes.txt").write_text("mine")

    process(tmp_path, 0)

    assert merged(tmp_path).summary.devices_absent == ()
    assert (run.folder / "notes.txt").read_text() == "mine"


def test_a_torn_last_line_is_left_out_wherever_it_ends(tmp_path):
    file = log_of(process(tmp_path, 0, range(2), end=""))
    whole = file.read_bytes()
    last = whole.rindex(b"\n", 0, -1) + 1
    for torn in [whole[:cut] for cut in range(last + 1, len(whole) - 1, 197)] + [whole[:-9] + b"\0" * 99]:
        file.write_bytes(torn)
        assert hearsay.load(merge_sites([tmp_path])).history.num_reports == 1


def test_of_two_copies_of_a_site_the_later_one_counts(tmp_path):
    late = process(tmp_path / "late", 0)
    early = shutil.copytree(late, tmp_path / "early")
    log_of(early).write_bytes(log_of(late).read_bytes()[:5000])
    assert merged(early, late).summary.rounds == 20
    with pytest.raises(BadInput, match="different logs of device 0"):
        merge_sites([late, process(tmp_path / "other", 0, loss=3.0)])


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (b'"run-1"', b'"run-2"', "belong to different runs, 'run-1' and 'run-2'"),
        (b'"schema_hash":"a"', b'"schema_hash":"b"', "different models"),
        (b'"format":2', b'"format":3', "has format 3.*upgrade"),
        (b'"round":7,', b'"round":7', "process-1.jsonl, line 9: is damaged"),
        (b'"round":7,', b'"round":3,', "line 9: is damaged .a round out of order"),
        (b'"sample":"AACAPwAA', b'"sample":"', "line 2: is damaged .sample: 34 bytes, not 40"),
    ],
)
def test_logs_that_cannot_be_merged_get_one_line_and_leave_nothing(tmp_path, old, new, message):
    process(tmp_path, 0)
    file = log_of(process(tmp_path, 1))
    file.write_bytes(file.read_bytes().replace(old, new))
    with pytest.raises(BadInput, match=message):
        merge_sites([tmp_path])
    assert not (tmp_path / "merged").exists()


def test_a_merge_replaces_no_other_files(tmp_path):
    site, out = process(tmp_path / "first", 0), tmp_path / "out"
    merge_sites([site], out)
    with pytest.raises(BadInput, match="has the run 'run-1'"):
        merge_sites([process(tmp_path / "second", 0, run_id="run-2")], out)
    with pytest.raises(BadInput, match="not empty"):
        merge_sites([site], tmp_path)
    with pytest.raises(BadInput, match="is a run already"):
        merge_sites([site, out])


def test_a_log_has_no_keys_and_that_of_an_earlier_run_is_moved_aside(tmp_path):
    returned = DeviceReturned(
        neighbour=make_neighbour(public_key=KEY, relay_ticket="abcdef"), needs_parameters=False
    )
    process(tmp_path, 0, run_id="run-0")
    folder = process(tmp_path, 0, news=[DeviceDied(device=1, incarnation=0), returned])
    text = log_of(folder).read_text()
    assert "device_returned" in text
    assert KEY not in text
    assert "abcdef" not in text
    assert merged(folder).summary.run_id == "run-1"
    assert merged(folder / "earlier").summary.run_id == "run-0"


def test_long_runs_keep_few_samples():
    assert all(map(has_sample, range(256)))
    assert sum(map(has_sample, range(2**16))) == 256 + 8 * 128


def test_merged_run_has_the_processor_of_each_site(tmp_path):
    started = merged(process(tmp_path, 0), process(tmp_path, 2, processor="cuda:0")).history.started
    assert (started.processors, started.uses_gpus) == (("cpu", "", "cuda:0"), True)
