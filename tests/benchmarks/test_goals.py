"""`make bench` names every missed goal, and fails only on regressions and failed measurements."""

import re
from math import nan

import numpy as np
import pytest

from benchmarks import rounds
from benchmarks.__main__ import COMPARING, PROGRAMS, main, run_all
from benchmarks.support.goals import TIME_TOLERANCE, Count, Goal, TimeRatio
from hearsay.bench.record import SizeRecord
from hearsay.bench.request import Options, parse_request
from tests.support import ROOT
from tests.support.bench_records import make_case, make_limits, make_measurement, make_record


def test_sides_of_a_goal():
    values = (1.4, 1.5, 1.6, nan)
    assert [Goal("", value, 1.5).is_met for value in values] == [True, True, False, False]
    assert [Goal("", value, 1.5, at_least=True).is_met for value in values] == [False, True, True, False]


@pytest.mark.parametrize(
    ("result", "verdict"),
    [
        (Goal("", 2, 1), "MISSED"),
        (Goal("", nan, 1), "FAILED"),
        (Goal("", 2, 1, is_required=True), "FAILED"),
        (Count("", 102, 100, 1.03), "held"),
        (Count("", 104, 100, 1.03), "REGRESSED"),
        (Count("", 0.001, 0, 1.03, slack=0.002), "held"),
        (Count("", 1, 0, 1.03, slack=0.002), "REGRESSED"),
        (Count("", 100, nan, 1.03), "FAILED"),
        (Count("", nan, 100, 1.03), "FAILED"),
        (TimeRatio("", [1.04, 1.04]), "held"),
        (TimeRatio("", [1.19, 1.2, 1.21, 1.18, 1.22]), "REGRESSED"),
        (TimeRatio("", [0.9, 1.6, 1.2, 1.0, 1.4]), "held"),
    ],
)
def test_verdicts(result, verdict):
    assert (str(result).split()[0], result.is_met) == (verdict, verdict == "held")


def test_noise_alone_is_seldom_a_regression():
    """At the tolerance, 0.5 % of 4,000 comparisons are expected, with a standard deviation of 4.5."""
    ratios = TIME_TOLERANCE * np.random.default_rng(0).lognormal(0, 0.2, (4000, 5))
    assert 6 <= sum(not TimeRatio("", row).is_met for row in ratios.tolist()) <= 34


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    """Return a function that runs programs with some code, and returns the exit code and the summary."""
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{ROOT}")

    def run(**programs):
        for name, text in programs.items():
            (tmp_path / f"{name}.py").write_text(f"from benchmarks.support.goals import *\n{text}")
        code = run_all([[name] for name in programs])
        return code, [line for line in capsys.readouterr().out.partition("== missed")[2].splitlines() if line]

    return run


@pytest.mark.processes
def test_missed_goals_are_listed_and_do_not_fail(run):
    assert run(slow="judge([Goal('a', 2, 1.5), Goal('b', 1, 1.5), Count('c', 5, 5, 1.03)])") == (
        0,
        [" goals: 1", "MISSED slow: a: 2 (goal: at most 1.5)", "== regressions and failures: 0"],
    )


@pytest.mark.processes
@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("judge([Count('a', 6, 5, 1.1)])", "REGRESSED it: a: 6 beside 5, 1.200 times (at most 5.5)"),
        ("raise SystemExit('no docker')", "FAILED it: no docker"),
        ("print(Goal('a', 2, 1))\nraise OSError('full')", "FAILED it: OSError: full"),
    ],
)
def test_regressions_and_failures_fail(run, text, line):
    code, summary = run(it=text)
    assert (code, summary[-2:]) == (1, ["== regressions and failures: 1", line])


def test_the_other_checkout_goes_to_the_programs_that_compare(monkeypatch):
    monkeypatch.setattr("benchmarks.__main__.run_all", lambda commands: commands)
    monkeypatch.setattr("sys.argv", ["", "calls", "arq", "--beside", str(ROOT)])
    with pytest.raises(SystemExit) as ended:
        main()
    assert ended.value.code == [["benchmarks.calls", f"--beside={ROOT.resolve()}"], ["benchmarks.arq"]]
    texts = {name: (ROOT / "benchmarks" / f"{name}.py").read_text() for name in PROGRAMS}
    assert {name for name, text in texts.items() if "args.beside" in text} == set(COMPARING)


def test_make_bench_compares_with_the_last_release():
    *_, last = re.findall(r"\d\.\d+ is\s(\w{8})\b", (ROOT / "docs" / "upgrading.md").read_text())
    assert f"\nRELEASE ?= {last}\n" in (ROOT / "Makefile").read_text()


def test_every_module_serves_the_manual():
    """A page names it, or a module that does so uses it."""
    unused = {file.stem: file.read_text() for file in (ROOT / "benchmarks").rglob("[!_]*.py")}
    pages = "".join(page.read_text() for page in (ROOT / "docs").rglob("*.md"))
    used = [name for name in unused if re.search(rf"benchmarks[./]{name}\b", pages)]
    while used:
        text = unused.pop(used.pop())
        used += [
            name
            for name in unused.keys() - used
            if re.search(rf"(benchmarks\W|support\W|import |\"){name}\b", text)
        ]
    assert not list(unused)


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
