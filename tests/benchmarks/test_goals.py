"""Every goal is measured, and every miss is named at the end of `make bench`."""

from math import nan

import pytest

from benchmarks import rounds
from benchmarks.__main__ import PROGRAMS, run_all
from benchmarks.goals import Goal
from hearsay.cli.bench.cases import Options, parse_request
from hearsay.cli.bench.record import SizeRecord
from tests.support import ROOT
from tests.support.bench_records import make_case, make_limits, make_measurement, make_record

JUDGE = "from benchmarks.goals import Goal, judge\n"


def test_sides_of_a_goal():
    values = (1.4, 1.5, 1.6, nan)
    assert [Goal("", value, 1.5).is_met for value in values] == [True, True, False, False]
    assert [Goal("", value, 1.5, at_least=True).is_met for value in values] == [False, True, True, False]


@pytest.mark.processes
def test_all_misses_are_listed(tmp_path, monkeypatch, capsys):
    programs = {
        "slow": f"{JUDGE}judge([Goal('a', 2, 1.5), Goal('b', 1, 1.5), Goal('c', 0.8, 0.9, at_least=True)])",
        "broken": "raise SystemExit('no docker')",
        "fast": f"{JUDGE}judge([Goal('d', 1, 1.5)])",
    }
    for name, text in programs.items():
        (tmp_path / f"{name}.py").write_text(text)
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{ROOT}")
    assert run_all(list(programs)) == 1
    during, _, end = capsys.readouterr().out.partition("== 3 misses\n")
    assert "met    d: 1 (goal: at most 1.5)" in during
    assert end.splitlines() == [
        "MISSED slow: a: 2 (goal: at most 1.5)",
        "MISSED slow: c: 0.8 (goal: at least 0.9)",
        "FAILED broken: no docker",
    ]
    assert run_all(["fast"]) == 0


def test_no_program_is_left_out():
    """The last four measure what is learned, not speed."""
    files = (file for file in (ROOT / "benchmarks").glob("*.py") if "\nif __name__" in file.read_text())
    helpers = {"__main__", "flower_peer", "hand_written", "large_ranks", "own_loop", "peer_ranks"}
    helpers |= {"diloco_ranks", "flower_superlink"}
    assert {file.stem for file in files} == {
        *PROGRAMS,
        *helpers,
        "fine_tuning",
        "quality",
        "slow_links",
        "sparse_updates",
    }


def test_goals_of_rounds():
    """Every case takes twice as long as its baseline."""
    request = rounds.with_goals(
        parse_request(Options("8,16", "100k,1.6M", "zmq,tcp", "ideal,digital", "2", "1"))
    )
    cases = [make_case(case, [make_measurement(0, 0.02)]) for case in request.cases]
    sizes = [SizeRecord(size=size, limits=(make_limits(0, 0.01),)) for size in request.sizes]
    goals = rounds.goals_of(make_record(cases, sizes))
    assert len(goals) == 12
    assert {goal.name for goal in goals if not goal.is_met} == {
        f"shared memory over the baseline, {devices} devices, {case}"
        for devices in (8, 16)
        for case in ("100k, ideal", "100k, digital", "1.6M, ideal", "1.6M, digital")
    }
