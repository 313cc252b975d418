"""Complete pages of small real runs: all comparisons, failures, continuation, and Ctrl-C."""

import json
import os
import re
import signal

import pytest

from tests.support.runs import RUN_WALL_S, end_session, session, wait_until

pytestmark = pytest.mark.processes

# Both papers' comparisons, with few rounds, few seeds and few arms.
TINY = """\
from dataclasses import replace
from hearsay.papers import reproduce
from hearsay.papers.comparisons.p1.adaptive import adaptive_against_fixed, adaptive_over_schemes
from hearsay.papers.comparisons.p2.analog import analog_over_snr
from hearsay.papers.comparisons.p2.bounds import gradients_against_bounds
from hearsay.papers.comparison import EXPERIMENTS as files, Arm
from hearsay.papers.comparisons.p2.contraction import measured_contraction
from hearsay.papers.comparisons.p1.energy import aggregation_energy
from hearsay.papers.comparisons.p2.loss_threshold import loss_threshold
from hearsay.papers.comparisons.p2.paper import QUADRATIC, REGRESSION
from hearsay.papers.comparisons.p2.split import local_steps_at_equal_joules
from hearsay.papers.comparisons.p2.success import target_over_success

seeds = (1, 2)
softmax, digits, joules = (files / f"p2-digits{end}.toml" for end in ("-softmax", "", "-joules"))

def p1():
    few = {"rounds": 2}
    fixed = adaptive_against_fixed(
        files / "p1-digits.toml", rounds=(1, 2), local_steps=(20,), seeds=seeds, pilot_seeds=(11,)
    )
    poor = Arm("poor", {"budget.joules": 1e-6})
    return (
        replace(fixed, arms=(*fixed.arms, poor)),
        aggregation_energy(files / "p1-energy.toml", seeds=seeds),
        adaptive_over_schemes(
            files / "p1-digits.toml", {"tree": few, "ring": {**few, "aggregation.kind": "ring"}}, seeds=(1,)
        ),
    )

def shortened(comparison, settings):
    arms = tuple(replace(arm, settings={**arm.settings, **settings}) for arm in comparison.arms)
    return replace(comparison, arms=arms)

def p2():
    split = local_steps_at_equal_joules(joules, local_steps=(60, 200), practical_rate=0.5, seeds=seeds[:1])
    short = {**REGRESSION, "rounds": 2, "devices": 4}
    one_seed = {"promised_at": 0.8, "seeds": seeds[:1]}
    return (
        measured_contraction(softmax, successes=(1.0, 0.5), seeds=seeds),
        shortened(target_over_success(QUADRATIC, successes=(1.0,), **one_seed), {"rounds": 5}),
        gradients_against_bounds(QUADRATIC, successes=(1.0,), snrs_db=(10,), **one_seed),
        loss_threshold(digits, {"regression": short}, successes=(1.0, 0.1), seeds=seeds),
        analog_over_snr(digits, short, snrs_db=(10,), seeds=seeds[:1]),
        shortened(split, {"budget.joules": 0.2}),
    )

reproduce.PAPERS = {
    "p1": replace(reproduce.PAPERS["p1"], quick=p1), "p2": replace(reproduce.PAPERS["p2"], quick=p2)
}
"""
ONE_COMPARISON = """\
reproduce.PAPERS["p1"] = replace(reproduce.PAPERS["p1"], quick=lambda: p1()[-1:])
"""


@pytest.fixture
def tiny(commands):
    """Yield a function that starts a small page; all its processes are killed after the test."""
    pages = []

    def begin(*arguments):
        pages.append(commands.start("reproduce", *arguments, before=TINY))
        return pages[-1]

    yield begin
    for page in pages:
        end_session(page)


def finish(page):
    stdout, stderr = page.communicate(timeout=RUN_WALL_S)
    return page.returncode, stdout, stderr


def verdicts(markdown):
    """Return {claim: verdict} of the table at the top."""
    lines = markdown.split("## Claims")[1].split("An interval is")[0].splitlines()
    rows = [line.strip("| ").split(" | ") for line in lines if line.startswith("| ")][2:]
    return {row[1]: row[2] for row in rows}


@pytest.mark.smoke
def test_page_of_one_comparison(commands, tmp_path):
    page = commands.start("reproduce", "p1", "--quick", "--out", tmp_path, before=TINY + ONE_COMPARISON)
    code, _, stderr = finish(page)
    assert code == 0, stderr
    assert len(list(tmp_path.glob("points/*/summary.json"))) == 2
    markdown = (tmp_path / "page.md").read_text()
    assert re.search(r"^\| tree \|.*\d.*\n\| ring \|.*\d", markdown, re.MULTILINE)
    assert (tmp_path / "index.html").read_text().count("data:image/png") == 1


def test_page_of_the_first_paper(tiny, tmp_path):
    code, stdout, stderr = finish(tiny("p1", "--quick", "--out", tmp_path / "page"))
    assert "Traceback" not in stderr
    assert code == 1  # the budget of two runs is below one round
    assert stdout.count("FAILED: adaptive-digits,poor,seed=") == 2
    assert "its verdicts may differ from those of the full page" in " ".join(stdout.split())
    markdown = (tmp_path / "page" / "page.md").read_text()
    assert "**2 runs failed**" in markdown
    assert "budget.joules: device " in markdown
    assert re.search(r"^\| adaptive \| rounds=2 \| [0-9.]+ \| yes", markdown, re.M)
    assert re.search(r"^adaptive: .*--set rounds=2$", markdown, re.M)
    found = verdicts(markdown)
    assert found["No device spends more than its budget"] == "supported"
    # Two drops give wide intervals, but not wide enough to hide a factor of two.
    for claim in (
        "The minimum-energy tree radiates less than 0.9 of the spanning tree's energy",
        "The energy radiated by trees and ring is as the coordinator predicted, within 10 %",
    ):
        assert found[claim] != "contradicted"
    shares = dict(re.findall(r"^\| ([a-z -]+) \| [^|]+ \| ([0-9.]+) ± ", markdown, re.MULTILINE))
    assert float(shares["full mesh"]) == 100
    assert 5 < float(shares["minimum-energy tree"]) < float(shares["spanning tree"]) < 25
    assert float(shares["spanning tree"]) < float(shares["ring"]) < 30
    html = (tmp_path / "page" / "index.html").read_text()
    assert html.count("data:image/png") == 3


def interrupt(page):
    """Send SIGINT to the whole process group, like Ctrl-C in a terminal."""
    os.killpg(page.pid, signal.SIGINT)
    code, stdout, stderr = finish(page)
    assert "Traceback" not in stderr
    assert "to resume, repeat the command with --out /" in stdout
    assert code == 128 + signal.SIGINT
    wait_until(lambda: not session(page))


@pytest.mark.long  # as test_interrupted_sweep_is_resumed, for a page
def test_page_continues_after_ctrl_c(tiny, tmp_path):
    out = tmp_path / "page"
    page = tiny("p2", "--quick", "--out", out)
    wait_until(lambda: len(list(out.glob("points/*seed=?/summary.json"))) >= 3, page)
    interrupt(page)
    markdown = (out / "page.md").read_text()
    assert "Interrupted" in markdown
    finished = int(re.search(r"(\d+) of \d+ runs finished", markdown).group(1))
    before = {
        path: json.loads(path.read_text())["run_id"] for path in out.glob("points/*seed=?/summary.json")
    }
    assert 3 <= finished == len(before)

    code, _, stderr = finish(tiny("p2", "--quick", "--out", out))
    assert "Traceback" not in stderr
    assert code == 0
    assert all(json.loads(path.read_text())["run_id"] == run_id for path, run_id in before.items())
    markdown = (out / "page.md").read_text()
    assert f"{len(before)} of them by an earlier call" in markdown
    assert "Interrupted" not in markdown
    assert not list(out.glob("points/*.partial"))
    assert len(list(out.glob("*.png"))) == 6
    found = verdicts(markdown)
    # There is no interval with a single seed.
    assert found["From p_min on, the mean squared gradient norm meets the target"] == "inconclusive"
    ratio = re.search(r"^\| complete \| 0.5 \| ([0-9.]+) ± \S+ \| ([0-9.]+) ± \S+ \| 0.3 \|", markdown, re.M)
    success, left = map(float, ratio.groups())
    # Half of the 45 x 50 packets of each seed are lost, with a standard deviation of 0.01; the distance
    # varies as much.
    assert success == pytest.approx(0.5, abs=0.05)
    assert left == pytest.approx(0.3, abs=0.1)
    measured, bound = map(float, re.search(r"digital, p = 1 \| ([0-9.]+) \| ([0-9.]+)", markdown).groups())
    assert 0.05 < measured < bound  # an untrained model has about 0.65


@pytest.mark.long
def test_ctrl_c_at_the_start_of_a_page(tiny, tmp_path):
    out = tmp_path / "page"
    page = tiny("p1", "--quick", "--out", out)
    wait_until(lambda: list(out.glob("pilot/*.partial")), page)
    interrupt(page)
    assert "0 of 24 runs finished" in (out / "page.md").read_text()
    assert not (out / "points").exists()
