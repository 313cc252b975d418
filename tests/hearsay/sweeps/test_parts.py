"""Several processes in the folder of one sweep, and the work of a sweep for each point."""

from contextlib import nullcontext

import pytest

from coordinator.control.interrupt import Interrupt
from hearsay.sweeps import recorder
from hearsay.sweeps.parts import Part
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.grid import lay_out_grid
from hearsay.sweeps.progress import SweepView
from hearsay.sweeps.sweep import sweep
from hearsay.terminal.console import plain_console
from protocol.errors import RunError
from tests.support.runs import RUN_WALL_S, end_session, events, wait_until
from tests.support.studies import record, run_ids


def test_parts_cover_each_point_once(small):
    grid = lay_out_grid(small, (), parse_axes(["seed=1:7"]))
    assert [list(Part.parse(f"{k}/3").of(grid)) for k in (1, 2, 3)] == [[0, 3, 6], [1, 4], [2, 5]]


@pytest.mark.processes
@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--part=0/4", "--out=a"], "--part 0/4: expected K/N with K from 1 to N"),
        (["--part=5/4", "--out=a"], "--part 5/4: expected K/N"),
        (["--part=", "--out=a"], "--part : expected K/N"),
        (["--part=1/4"], "add --out DIR"),
        (["--part=1/4", "--out=a", "--json"], "a part has no table"),
        (["--part=1/4", "--out=a", "--tune-only"], "needs --part and --tune"),
        (["--launcher=ray", "--", "python", "-V"], "cannot copy a script"),
    ],
)
def test_bad_options(shell, small, options, message):
    if "--" in options:
        small.write_text("devices = 2\n")
    code, stdout, stderr = shell("sweep", small, "seed=1:2", *options)
    assert (code, stdout, len(stderr.splitlines())) == (2, "", 1)
    assert message in stderr
    assert not list(shell.folder.iterdir())


@pytest.mark.processes
def test_live_point_is_left_alone_and_a_dead_one_is_repeated(commands, hold, small, tmp_path):
    out = tmp_path / "sweep"
    started = []

    def start(*options):
        started.append(commands.start("sweep", small, "rounds=6,7,1", "--out", out, *options))
        return started[-1]

    def under_way(name):
        return [one for one in out.glob(f"points/{name}.*.partial") if events(one, "report")]

    hold.after(2)
    try:
        lives, dies = start("--part=1/3"), start("--part=2/3")
        wait_until(lambda: under_way("rounds=6") and under_way("rounds=7"), lives)
        [live], [dead] = under_way("rounds=6"), under_way("rounds=7")
        live_id = events(live, "started")[0]["run_id"]
        collector = start()
        # It skips both claimed points, and runs the missing one.
        assert any("waiting for points that another process is running" in line for line in collector.stderr)
        assert list(run_ids(out)) == ["points/rounds=1"]
        assert (under_way("rounds=6"), under_way("rounds=7")) == ([live], [dead])
        end_session(dies)
        wait_until(lambda: not dead.exists(), collector)
        hold.release()
        _, stderr = collector.communicate(timeout=RUN_WALL_S)
        assert (collector.returncode, lives.wait(RUN_WALL_S)) == (0, 0), stderr
    finally:
        for process in started:
            end_session(process)
    assert run_ids(out)["points/rounds=6"] == live_id
    assert [point["state"] for point in record(out)["points"]] == ["finished"] * 3
    assert {one.name for one in (out / "points").iterdir()} == {"rounds=1", "rounds=6", "rounds=7"}
    assert not (out / ".claims").exists()


class FailingHosts:
    """Hosts on which every point fails at once."""

    def open(self, points):
        return nullcontext(1)

    def run(self, point, out, slot, watcher, interrupt):
        raise RunError("no")


def test_record_is_not_rebuilt_after_every_point(small, tmp_path, monkeypatch):
    """Building it takes a second here, and a point takes none."""
    clock, make_record = [0.0], recorder.make_record

    def slow_record(*arguments):
        clock[0] += 1
        return make_record(*arguments)

    monkeypatch.setattr(recorder, "make_record", slow_record)
    monkeypatch.setattr(recorder, "thread_time", lambda: clock[0])
    monkeypatch.setattr(recorder, "monotonic", lambda: clock[0])
    grid = lay_out_grid(small, (), parse_axes(["seed=1:20"]))
    view = SweepView(plain_console(quiet=True))
    swept = sweep(grid, tmp_path / "sweep", hosts=FailingHosts(), view=view, interrupt=Interrupt())
    assert (len(swept.record.failed), clock[0]) == (20, 2)
