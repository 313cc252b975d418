"""The dashboard opens on the right run, and says what is true of weak radios, stops and baselines."""

import json
import re
import signal
import subprocess
import sys

import pytest

from coordinator.results.log.events import Ended, MeanEvaluated
from hearsay.dashboard.html_file import write_html
from tests.support.browser import open_page, plotted, shown
from tests.support.logs import STARTED
from tests.support.pages import rounds_of, write_run

pytestmark = pytest.mark.processes

FINISHED = Ended(how="finished", rounds=(2, 2, 2), wall_s=1)


def saved_page(browser, folder, tmp_path, address=""):
    write_html(folder, tmp_path / "page.html")
    return open_page(browser, (tmp_path / "page.html").as_uri() + address)


def test_live_page_opens_on_its_own_run(browser, tmp_path):
    write_run(tmp_path / "first", [STARTED, *rounds_of([0])], name="first")
    command = [sys.executable, "-m", "coordinator", "serve", "--attached", "--port=0", tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
        with open_page(browser, re.search(r"http://\S+", server.stdout.readline())[0]) as page:
            shown(page, "#name", "first")
            write_run(tmp_path / "second", [STARTED, *rounds_of([0, 1]), FINISHED], name="second")
            page.wait_for_url("**/#run=second*")
            write_run(tmp_path / "third", [STARTED, *rounds_of([0])], name="third")
            shown(page, "#runs .note", "3 runs")
            assert shown(page, "#name") == "second"
        server.communicate()


def test_server_waits_for_a_first_run(browser, serve, tmp_path):
    with open_page(browser, serve(tmp_path / "runs")[0]) as page:
        shown(page, "#empty", "No run has started")
        write_run(tmp_path / "runs/a", [STARTED, *rounds_of([0])])
        assert shown(page, "#round-text", "round") == "round 1 of 1"


def test_list_of_many_runs(browser, tmp_path):
    for number in range(32):
        folder = tmp_path / f"runs/{number:02}"
        write_run(folder, [STARTED, *rounds_of([0, 1]), *[FINISHED] * (number != 2)])
        reach = {"warnings": ["two groups"] * (number == 1)}
        (folder / "summary.json").write_text(json.dumps({"score_mean": 0.5, "reach": reach}))
    with saved_page(browser, tmp_path / "runs", tmp_path, "#run=10") as page:
        assert "did not learn together" in shown(page, "#runs .note", "plotted")
        rows = page.locator("#runs tbody tr").evaluate_all(
            "rows => rows.map(row => [...row.cells].map(cell => cell.textContent))"
        )
        found = {row[1]: (row[2], row[4]) for row in rows}
        assert found["00"] == ("finished", "0.5000")
        assert found["01"] == ("finished", "0.5000†")
        assert found["02"] == ("unfinished when saved", "\N{EN DASH}")

        page.locator("#runs [aria-current]").press("ArrowDown")
        below = [row[1] for row in rows][[row[1] for row in rows].index("10") + 1]
        assert page.evaluate("document.activeElement.textContent") == below
        page.keyboard.press("Tab")
        assert page.locator("#runs tbody :focus").count() == 0


def test_a_baseline_shows_the_curves_of_the_other_runs(browser, tmp_path):
    means = [MeanEvaluated(round=k, metrics={"accuracy": 0.7 + k / 10}, devices=3) for k in (0, 1)]
    write_run(tmp_path / "a", [STARTED, *rounds_of([0]), *rounds_of([1], accuracy=0.6), *means, FINISHED])
    write_run(tmp_path / "a/compare/isolated", [STARTED, *rounds_of([0, 1], accuracy=0.3), FINISHED])
    with saved_page(browser, tmp_path / "a", tmp_path, "#run=compare/isolated") as page:
        assert sorted(y for _, y in plotted(page, "score")) == [[0.3, 0.3], [0.7, 0.8]]


def test_a_weak_radio_blames_no_link(browser, whole_run, tmp_path):
    with saved_page(browser, whole_run("radio.snr_db=5", "radio.fading=none").out, tmp_path) as page:
        assert shown(page, "#worst-link .verdict", "radio") == "The whole radio is too weak"
        assert page.locator("#map .link.grade-4").count() == 4


def test_noise_leads_to_the_curve_of_the_aggregation_error(browser, whole_run, tmp_path):
    with saved_page(browser, whole_run("radio.kind=analog", "radio.snr_db=-10").out, tmp_path) as page:
        page.locator("#show-error").click()
        assert shown(page, "#metric option:checked", "error") == "aggregation error (NMSE)"


def test_a_run_without_a_checkpoint_is_said_to_restart(browser, hearsay, hold, shell, small, tmp_path):
    hold.after(1)
    run = hearsay(small, "rounds=30", "runtime.checkpoint_every=0")
    run.wait_for_round(1)
    run.process.send_signal(signal.SIGINT)
    assert run.finish()[0] == 130
    with saved_page(browser, run.out, tmp_path) as page:
        assert "will restart the run" in shown(page, "#alerts", "Stopped")
    hold.release()
    assert shell("resume", run.out, "--no-figure")[0] == 0
    with saved_page(browser, run.out, tmp_path) as page:
        assert "the run was restarted" in shown(page, "#incidents", "run")
