"""The page in Chromium, from the server and as one file. It must log nothing, and ask no other host."""

import json
import os
import re
import shutil
import signal
from collections import Counter
from contextlib import ExitStack
from itertools import groupby, product
from urllib.parse import urlsplit

import numpy as np
import pytest
from scipy.spatial.distance import pdist

from coordinator.launch.launcher import ExternalLauncher
from coordinator.results.log.events import CoordinatorLost, Ended, MeanEvaluated
from hearsay.dashboard.html_file import write_html
from hearsay.deploy.host_paths import HOST_FOLDER, HOST_RUNS
from hearsay.running.in_compose import ComposeRun
from protocol.stored.reading import stored_experiment
from protocol.stored.version import FORMAT
from protocol.wire.class_counts import ClassReport
from tests.support import ROOT
from tests.support.browser import open_page, plotted, shown
from tests.support.builders import make_report
from tests.support.logs import SITES, STARTED, between_hosts, in_turns, log_of
from tests.support.pages import rounds_of, write_run, write_sweep
from tests.support.run_settings import GOES_ON
from tests.support.runs import RUN_WALL_S, end_session, wait_until
from tests.support.sampling import sampled
from tests.support.waiting import TIMED, waiting_log

pytestmark = pytest.mark.processes

SLOW, ATTACKER, KILLED = 2, 1, 3
EVENTFUL = (
    f'fault=[{{kind="slow",devices=[{SLOW}],round=0,rounds=6,wall_s=0.6}},{{kind="kill",devices=[{KILLED}],round=4}}]',
    f'attack=[{{kind="label_flip",devices=[{ATTACKER}]}}]',
    "runtime.restarts=0",
    "mobility.kind=random_waypoint",
    "radio.fading=rayleigh",
    "radio.tx_power_dbm=-5",
)
PREFIXES = {"µ": 1e-6, "m": 1e-3, "": 1, "k": 1e3, "M": 1e6}
MARKUP = '<b>b &amp; %{y} $x$ <a href="#a">a <img src=x onerror=console.log(1)>'
"""Without a slash, so that a folder can have this name."""


def value(text):
    """Return the number of a text such as "23.7 mJ" or "2.35 %"."""
    digits, _, unit = text.replace(",", "").partition(" ")
    return float(digits) * (0.01 if unit == "%" else PREFIXES[unit[:-1]])


def near(number):
    """Allow for the three digits that the page shows."""
    return pytest.approx(number, rel=5e-3)


def cells(page, card, column):
    return page.locator(f"#{card} tbody tr > :nth-child({column})").all_text_contents()


def headline_score(page, name="accuracy"):
    return value(shown(page, "#learning .verdict", name).removesuffix(", averaged model").split()[-1])


def assert_has_summary(page, summary):
    score = summary["mean_model_score"] or summary["score_mean"]
    assert headline_score(page) == near(score)
    reason = shown(page, "#learning .reason")
    holder = "client" if summary["has_local_tests"] else "device"
    labels = {f"Worst {holder}": "score_worst", r"Training loss from \S+ to": "loss_mean"}
    labels |= {"10th percentile": "score_p10"} if summary["has_local_tests"] else {}
    labels |= {f"Mean over {holder}s": "score_mean"} if summary["mean_model_score"] else {}
    for label, key in labels.items():
        assert value(re.search(rf"{label} ([\d.]*\d)", reason)[1]) == near(summary[key]), key
    keys = ("loss_mean", "consensus_distance", "wall_s", "round_wall_s_p50", "round_wall_s_p95", "air_s")
    for key in (*keys, "joules", "bytes_sent"):
        assert value(shown(page, f"#totals [data-key={key}]")) == near(summary[key]), key
    lost = value(shown(page, "#totals [data-key=packets_lost]"))
    assert lost == pytest.approx(summary["packets_lost"] / summary["packets_sent"], rel=5e-3, abs=5e-4)
    assert [value(text) for text in cells(page, "energy", 3)] == near(summary["joules_per_device"])
    assert plotted(page, "score")[0][1][-1] == near(score)


def test_page_of_a_run(browser, serve, whole_run):
    run = whole_run(*EVENTFUL)
    with open_page(browser, serve(run.out)[0]) as page:
        assert shown(page, "#progress", "valid") == "round 6 of 6 · 3 of 4 devices · valid"
        assert_has_summary(page, json.loads((run.out / "summary.json").read_text()))
        assert_names_the_slow_device(page, run)
        assert_names_the_worst_link(page, run)
        assert_keys_move_through_the_run(page, run)
        assert_fits_a_phone_in_the_dark(page)
        assert_tells_chance_from_a_bad_link(page)
        assert_gives_no_all_clear_while_reading(page)
        assert_names_the_averaged_model(page)
        assert_judges_learning(page)
        assert_verdicts_of_the_summary_come_first(page)
        assert_forgets_frames_that_a_resume_replaces(page)


def test_token_leaves_the_address_bar_and_a_reload_works_below_a_prefix(browser, serve, tmp_path):
    write_run(tmp_path, [STARTED, *rounds_of([0])], name="ward")
    root, token = serve(tmp_path)[0].split("?")
    with open_page(browser, f"{root}user/ann/?{token}") as page:
        shown(page, "#name", "ward")
        assert page.url.partition("#")[0] == f"{root}user/ann/"
        [cookie] = [one for one in browser.cookies() if token.endswith(one["value"])]
        assert cookie["path"] == "/user/ann"
        page.reload()
        assert shown(page, "#name", "ward") == "ward"


def test_curves_show_before_the_chart_library(browser, serve, whole_run):
    held = []
    browser.route("**/plotly.min.js", lambda route: held.append(route), times=1)
    with open_page(browser, serve(whole_run(*EVENTFUL).out)[0]) as page:
        shown(page, "#round-text", "round 6 of 6")
        line = page.locator("#chart-loss .sketch path").get_attribute("d")
        wait_until(lambda: page.title() and held)  # Playwright calls handlers only within its own calls
        held[0].continue_()
        [[_, losses]] = plotted(page, "loss")
        downs_px = [float(point.split(",")[1]) for point in line.split("L")]
        assert np.corrcoef(downs_px, losses)[0, 1] == pytest.approx(-1)
        assert page.locator(".sketch").count() == 0


def assert_names_the_slow_device(page, run):
    assert shown(page, "#slowest .verdict") == f"Device {SLOW}"
    assert cells(page, "timeline", 1) == ["0", "1 attacker", "2 straggler", "3 lost"]
    trained = [one["stages_wall_s"]["train"] for one in run.events("report") if one["device"] == SLOW]
    trained.sort()
    p50, p95, p99 = (value(cells(page, "timeline", column)[SLOW]) for column in (3, 4, 5))
    assert 0.95 * trained[2] <= p50 <= 1.05 * trained[3], "the server keeps a histogram"
    assert 0.95 * trained[4] <= p95 <= p99 <= 1.05 * trained[5]
    row = page.locator(f"#timeline [data-device='{SLOW}']")
    page.locator("#timeline .ticks b", has_text="5").wait_for()  # earlier rounds come a moment later
    assert row.locator(".part-train").count() == page.locator("#timeline .ticks b").count() > 1


def assert_names_the_worst_link(page, run):
    sent, lost = Counter(), Counter()
    for report in run.events("report"):
        for other, link in report["links"].items():
            pair = tuple(sorted((report["device"], int(other))))
            sent[pair] += link["packets_sent"] * (link["missing"] != "dead")
            lost[pair] += link["packets_lost"]
    [(a, b)] = [pair for pair in sent if lost[pair] == sent[pair]]
    assert sum(0.95 <= lost[pair] / sent[pair] < 1 for pair in sent) == 1, "another loses nearly all"
    assert shown(page, "#worst-link .verdict") == f"Link {a} \N{EN DASH} {b} and 1 more"
    assert value(re.search(r"[\d.]+ %", shown(page, "#worst-link .reason"))[0]) == 1


def assert_tells_chance_from_a_bad_link(page):
    judge = """async (worst) => {
        const {drawAnswers} = await import("./static/answers.js");
        const links = {a: [1, 0], b: [2, 1], loss: [worst, 0], missing: [0, 0], is_bad: [false, false]};
        links.planned_loss = [0.02, 0];
        const others = {has_radio: true, stragglers: {devices: [], findings: []}};
        drawAnswers({curves: {}, score: {name: "s"}, devices: [], links, ...others});
        const card = document.querySelector("#worst-link");  // read at once, since a live page redraws it
        const texts = [".verdict", ".reason"].map((one) => card.querySelector(one).innerText);
        return [card.dataset.tone, ...texts];
    }"""
    tones, verdicts, reasons = zip(
        *(page.evaluate(judge, worst) for worst in (0.005, 0.08, 0.25)), strict=True
    )
    assert tones == ("good", "", "")
    assert verdicts[-1] == "None worse than predicted"
    reason = reasons[-1]
    assert re.findall(r"\d+", reason)[:3] == ["1", "2", "25"]
    assert "not significant" in reason


def assert_gives_no_all_clear_while_reading(page):
    verdicts = page.evaluate("""async () => {
        const {drawAnswers} = await import("./static/answers.js");
        const others = {devices: [], links: {a: []}, stragglers: {devices: [], findings: []}};
        drawAnswers({reading: 0, curves: {}, score: {name: "s"}, ...others});
        return ["#worst-link", "#slowest"].map((id) => document.querySelector(`${id} .verdict`).textContent);
    }""")
    assert verdicts == ["Not known yet"] * 2


def assert_names_the_averaged_model(page):
    page.evaluate("""async () => {
        const {chooseCurves} = await import("./static/charts.js");
        chooseCurves("s", ["metrics/s", "metrics/mean_model_s"], () => true, {});
    }""")
    assert page.locator("#metric option").all_text_contents() == ["s, mean over devices", "s, averaged model"]
    assert page.locator("#metric").input_value() == "mean_model_s"


def assert_keys_move_through_the_run(page, run):
    def device(number):
        return page.locator(f"#map [data-device='{number}']")

    assert page.locator("#map .attacker text").all_text_contents() == [str(ATTACKER)]
    assert page.locator("#map .lost text").all_text_contents() == [str(KILLED)]
    assert "killed by SIGKILL" in shown(page, "#incidents")
    last_place = device(0).get_attribute("transform")
    page.locator("#round").press("Home")
    page.keyboard.press("ArrowRight")
    shown(page, "#round-text", "round 2 of 6")
    assert page.locator("#map .lost").count() == 0
    assert device(0).get_attribute("transform") != last_place
    [report] = [one for one in run.events("report") if (one["device"], one["round"]) == (0, 1)]
    assert float(device(0).locator("title").text_content().rpartition(" ")[2]) == near(report["loss"])

    page.keyboard.press("Tab")  # from the slider to the axes
    for title, key in (
        ("wall-clock time", ""),
        ("simulated time", "air_s"),
        ("bytes", "bytes_sent"),
        ("energy", "joules"),
    ):
        page.keyboard.press("ArrowRight")
        shown(page, "#chart-loss .xtitle", title)
        assert not key or plotted(page, "loss")[0][0][-1] == near(run.summary[key]), key


def assert_fits_a_phone_in_the_dark(page):
    def brightness():
        colour = page.evaluate("getComputedStyle(document.body).backgroundColor")
        return np.mean([int(part) for part in re.findall(r"\d+", colour)])

    light = brightness()
    page.locator("#theme").press("Enter")
    assert brightness() < 50 < 200 < light
    page.reload()
    shown(page, "#round-text", "round 6 of 6")
    assert brightness() < 50
    page.evaluate("localStorage.clear()")
    page.set_viewport_size({"width": 360, "height": 700})
    assert page.evaluate("document.documentElement.scrollWidth") <= 360


def assert_judges_learning(page):
    """With made-up curves: noise is not learning, whichever way it goes."""
    judge = """async ([scores, losses, higher_is_better]) => {
        const {drawAnswers} = await import("./static/answers.js");
        const curves = {"metrics/s": {mean: scores}, loss: {mean: losses}};
        const others = {devices: [], links: {a: []}, stragglers: {devices: [], findings: []}};
        drawAnswers({curves, score: {name: "s", higher_is_better}, ...others});
        return document.querySelector("#learning .verdict").textContent;
    }"""
    rng, rise = np.random.default_rng(1), np.linspace(0, 1, 50)

    def verdict(gain, loss_gain=0.0, higher_is_better=True, rounds=50):
        scores = 0.1 + gain * rise + rng.normal(0, 0.01, 50)
        losses = 2.3 + loss_gain * rise + rng.normal(0, 0.05, 50)
        return page.evaluate(judge, [scores[:rounds].tolist(), losses[:rounds].tolist(), higher_is_better])

    assert verdict(0.1) == "Yes"
    assert verdict(0.1, higher_is_better=False) == "No, it gets worse"
    assert verdict(0, loss_gain=-1) == "Only the loss falls"
    assert verdict(0.1, rounds=1) == "Too early to tell"
    assert [verdict(0) for _ in range(20)].count("No clear improvement") >= 19


def assert_verdicts_of_the_summary_come_first(page):
    judge = """async ([changes, score_warning]) => {
        const {drawAnswers} = await import("./static/answers.js");
        const curves = {"metrics/mean_model_s": {mean: [0.1, 0.9]}};
        const summary = {score_mean: 0.5, score_worst: 0.4, mean_model_score: 0.9, ...changes};
        const others = {devices: [], links: {a: []}, stragglers: {devices: [], findings: []}};
        drawAnswers({curves, summary, score_warning, score: {name: "s", higher_is_better: true}, ...others});
        return document.querySelector("#learning .verdict").textContent;
    }"""
    for changes, warning, verdict in (
        ({}, "", "Yes"),
        ({"reach": {"warnings": ["two groups"]}}, "", "Not together"),
        ({"how": "failed"}, "", "The run failed"),
        ({}, "the averaged model (0.9) is no better", "No better than guessing"),
    ):
        assert page.evaluate(judge, [changes, warning]) == f"{verdict}: s 0.9000, averaged model"
    of_devices = page.evaluate(judge, [{}, "the devices (0.5) is no better"])
    assert of_devices == "No better than guessing: s 0.5000, mean over devices"


def assert_forgets_frames_that_a_resume_replaces(page):
    fetched = """async () => {
        const {Frames} = await import("./static/frames.js");
        const frame = (round) => ({first: round, round});
        const frames = new Frames({frames: () => [1, 2, 3, 4].map(frame)}, ".", () => {});
        await frames.complete(1);
        frames.add(frame(4));
        const before = frames.wereFetchedUpTo(4);
        [2, 5].map(frame).forEach((one) => frames.add(one));
        return [before, frames.wereFetchedUpTo(2), frames.wereFetchedUpTo(3)];
    }"""
    assert page.evaluate(fetched) == [True, True, False]


def with_markup(run, folder):
    """Copy a run, with markup wherever a user has a word."""
    shutil.copytree(run.out, folder)
    (folder / "summary.json").unlink()
    (folder / "sample.txt").write_text(f"</script><!--<script>\n{MARKUP}")
    events = [json.loads(line) for line in (folder / "events.jsonl").read_text().splitlines()]
    for event in events:
        if event["kind"] == "started":
            event |= {"warnings": [MARKUP], "data_notes": [MARKUP]}
        elif event["kind"] == "died":
            event["reason"] = MARKUP
        elif event.get("metrics"):
            event["metrics"][MARKUP] = 1.0
    (folder / "events.jsonl").write_text("".join(json.dumps(event) + "\n" for event in events))


def test_real_traffic(browser, shell, tmp_path):
    write_run(tmp_path / "run", between_hosts())
    code, _, stderr = shell("report", tmp_path / "run", "--html", tmp_path / "page.html")
    assert code == 0, stderr
    with open_page(browser, (tmp_path / "page.html").as_uri()) as page:
        shown(page, "#real-links tbody tr")
        slowest = [cells(page, "real-links", column)[0] for column in range(1, 6)]
        assert slowest == ["1 → 2", "relayed", "2.50 MB", "1.00 Mbit/s", "130 ms"]
        assert cells(page, "real-devices", 2)[:2] == ["14.0 MB / 5.00 MB", "11.5 MB / 12.5 MB"]


def test_steps_and_waiting(browser, tmp_path):
    write_run(tmp_path / "run", waiting_log([1.0, 1.25, 1.0], TIMED, steps=[10, 2, 10])[1], **TIMED)
    write_html(tmp_path / "run", tmp_path / "page.html")
    with open_page(browser, (tmp_path / "page.html").as_uri()) as page:
        shown(page, "#waiting tbody tr")
        rows = list(zip(*(cells(page, "waiting", column) for column in range(1, 7)), strict=True))
        assert rows[:2] == [
            ("1", "40", "2.00", "25.0 s", "0 s", "0 %"),
            ("0", "200", "10.0", "20.0 s", "5.00 s", "20.0 %"),
        ]
        assert "does not repeat bit for bit" in page.locator("#waiting p").inner_text()


def test_sites_show_nothing_of_a_radio(browser, tmp_path):
    write_run(tmp_path / "run", log_of(SITES)[1], **SITES)
    write_html(tmp_path / "run", tmp_path / "page.html")
    with open_page(browser, (tmp_path / "page.html").as_uri()) as page:
        assert plotted(page, "score")
        text = page.locator("main").inner_text() + page.locator("#map").text_content()
        assert (
            re.findall(r"(?i)SNR|dB|packet|energy|simulated|channel|no values|events|[\d)] m\b", text) == []
        )
        assert page.locator("#map .link").count() == page.locator("#map [data-device]").count() == 3


def test_sweep_opens_on_curves_even_if_devices_did_not_learn_together(browser, tmp_path):
    """As with the file of `hearsay init`, devices evaluate their own models only after the last round."""
    write_sweep(tmp_path / "sweep", {(0, 1): [0.5] * 3})
    record = json.loads((tmp_path / "sweep/sweep.json").read_text())
    [point] = record["points"]
    point["reach_warnings"] = ["two groups"]
    (tmp_path / "sweep/sweep.json").write_text(json.dumps(record))
    events = [STARTED]
    for round_ in range(3):
        events += rounds_of([round_], accuracy=0.5 if round_ == 2 else None)
        events.append(MeanEvaluated(round=round_, metrics={"accuracy": round_ / 4}, devices=3))
    write_run(tmp_path / "sweep" / point["folder"], events)
    write_html(tmp_path / "sweep", tmp_path / "page.html")
    with open_page(browser, (tmp_path / "page.html").as_uri()) as page:
        assert plotted(page, "score") == [[[1, 2, 3], [0, 0.25, 0.5]]]
        assert "cannot form the averaged model" in shown(page, "#curve-key")


def test_decisions_of_a_policy(browser, shell, tmp_path):
    write_run(tmp_path / "run", in_turns(6))
    code, _, stderr = shell("report", tmp_path / "run", "--html", tmp_path / "page.html")
    assert code == 0, stderr
    with open_page(browser, (tmp_path / "page.html").as_uri()) as page:
        shown(page, "#policy .ends", "round 1")
        row = page.locator('#policy [data-device="1"]')
        means = ["33.3 %", "100 %", "-2.5 dBm", "50.0 %", "9", "2"]
        assert row.locator("td").all_text_contents()[1:] == means
        assert row.locator(".part-train title").all_text_contents() == [
            f"round {k + 1}: sends 100 %, trains 100 %, power -{k}.0 dBm, band 50.0 %, bits 9, steps 2"
            for k in (1, 4)
        ]
        page.select_option("#decision", "tx_power_dbm")
        assert "power 0.0 dBm" in shown(page, "#policy .key", "power -5.0 dBm")


def test_verdicts(browser, shell, whole_run, tmp_path):
    run = whole_run("validation.fraction=0.2", "validation.verdict=true")
    assert "Did joining help?" in run.table
    code, _, stderr = shell("report", run.out, "--html", tmp_path / "page.html")
    assert code == 0, stderr
    with open_page(browser, (tmp_path / "page.html").as_uri()) as page:
        shown(page, "#verdicts tbody tr")
        alone = [one["scores"]["accuracy"]["alone"] for one in run.summary["verdicts"].values()]
        assert list(map(float, cells(page, "verdicts", 8))) == pytest.approx(alone, abs=0.001)


def test_one_file_compares_runs_and_keeps_text_as_text(browser, shell, whole_run, tmp_path):
    plain = whole_run()
    shutil.copytree(plain.out, tmp_path / "runs" / "plain")
    with_markup(whole_run(*EVENTFUL), tmp_path / "runs" / MARKUP)
    code, _, stderr = shell("report", tmp_path / "runs", "--html", tmp_path / "page.html")
    assert code == 0, stderr
    shutil.rmtree(tmp_path / "runs")

    with open_page(browser, (tmp_path / "page.html").as_uri() + "#run=plain&with=plain") as page:
        assert_has_summary(page, plain.summary)
        assert page.locator("#sample").is_hidden()
        assert page.locator("#traffic").is_hidden()
        assert page.locator("#policy").is_hidden()
        page.get_by_label(f"Compare {MARKUP}").press("Space")
        shown(page, "#runs .note", "2 of 2")
        assert len(plotted(page, "score")) == 2
        assert page.evaluate("document.activeElement.ariaLabel") == f"Compare {MARKUP}"
        keys = page.locator("#runs thead .setting").all_text_contents()
        assert "rounds planned" not in keys
        assert sorted(cells(page, "runs", 6 + keys.index("mobility.kind"))) == ["none", "random_waypoint"]

        page.get_by_role("button", name=MARKUP).click()
        assert shown(page, "#sample pre", "script") == f"</script><!--<script>\n{MARKUP}"
        for place in ("#alerts", "#about", "#incidents", "#curve-key", "#metric", "#run"):
            assert MARKUP in shown(page, place), place
        page.locator("#chart-loss").hover()
        assert shown(page, "#chart-loss .hoverlayer .legendtext", "onerror").endswith(f" {MARKUP}")
        box = page.locator("#chart-loss .hoverlayer .bg")
        assert box.evaluate("box => getComputedStyle(box).fillOpacity") == "1"
        assert page.locator("img, a").count() == 0


@pytest.mark.long
def test_follows_a_run_through_a_kill_a_resume_and_a_rolled_log(
    browser, serve, hold, hearsay, commands, small
):
    def follows(rounds, devices):
        shown(page, "#progress", f"round {rounds} of 60 · {devices} devices")
        shown(page, "#round-text", f"round {rounds} of {rounds}")
        assert plotted(page, "loss")[0][0] == list(range(1, rounds + 1))

    settings = ("rounds=60", "runtime.checkpoint_every=10", "runtime.restarts=0", "log.roll_bytes=20000")
    hold.after(12)
    run = hearsay(small, *settings, GOES_ON)
    pids = run.wait_for_round(0)
    url, server = serve(run.out)
    with open_page(browser, url, loses_server=True) as page:
        follows(13, "4")
        assert shown(page, "#status") in ("running", "silent")
        hold.after(27)
        follows(28, "4")
        assert list((run.out / "events").iterdir()), "the log has rolled"
        os.kill(pids[KILLED], signal.SIGKILL)
        assert shown(page, "#map .lost text") == str(KILLED)

        end_session(run.process)
        hold.after(23)
        resumed = commands.start("resume", run.out, "--no-figure", "--json")
        try:
            follows(24, "4")
            assert page.locator("#map .lost").count() == 0
            hold.release()
            _, stderr = resumed.communicate(timeout=RUN_WALL_S)
            assert resumed.returncode == 0, stderr
        finally:
            end_session(resumed)
        shown(page, "#status", "finished")
        follows(60, "4")
        summary = json.loads((run.out / "summary.json").read_text())
        page.locator(f"#totals [title='consensus_distance = {summary['consensus_distance']}']").wait_for()
        assert_has_summary(page, summary)

        page.locator("#round").press("Home")
        shown(page, "#round-text", "round 1 of 60")
        server.send_signal(signal.SIGINT)
        shown(page, "#connection", "The server has stopped")
        assert_has_summary(page, summary)


@pytest.mark.long
def test_sweep_shows_every_condition(browser, serve, tmp_path):
    runs = {(snr, seed): [0.1, (snr + seed) / 20] for snr in range(14) for seed in (1, 2)}
    write_sweep(tmp_path, runs | {(13, 1): "failed", (13, 2): "waiting"})
    with open_page(browser, serve(tmp_path)[0]) as page:
        page.locator("#progress", has_text="14 conditions", has_not_text="reading").wait_for()
        assert shown(page, "#sweep-score .verdict") == "accuracy 0.07500 to 0.6750"
        assert shown(page, "#sweep-runs .verdict") == "26 of 28 runs finished"
        assert "out of memory" in shown(page, "#sweep-runs .reason")
        assert [y[-1] for _, y in plotted(page, "score")] == near([(snr + 1.5) / 20 for snr in range(13)])
        traces = page.locator("#chart-score").evaluate("chart => chart.data")
        colours = [trace["line"]["color"] for trace in traces if "name" in trace]
        assert not any("fillcolor" in trace for trace in traces)
        assert len(set(colours)) == 13
        costs = [value(cells(page, "conditions", column)[0].split()[0]) for column in (5, 6, 7)]
        assert costs == [2, 4, 0.0006], "joules, simulated seconds and megabytes"

        page.get_by_label("Plot radio.snr_db=0", exact=True).uncheck()
        shown(page, "#all-conditions", "Plot all")
        assert len(plotted(page, "score")) == 12
        page.locator("#conditions tbody button").first.click()
        shown(page, "#round-text", "round 2 of 2")
        assert plotted(page, "score") == [[[1, 2], [0.1, 0.05]]]
        page.go_back()
        page.locator("#conditions").wait_for()
        page.go_forward()
        page.locator("#to-sweep").click()
        page.locator("#conditions").wait_for()
        assert len(plotted(page, "score")) == 13

        page.get_by_text("Plot none").click()
        for snr in (1, 2, 3):
            page.get_by_label(f"Plot radio.snr_db={snr}", exact=True).check()
        page.wait_for_function("document.querySelector('#chart-score').data.length === 9")
        traces = page.locator("#chart-score").evaluate("chart => chart.data")
        assert [trace["fillcolor"][:7] for trace in traces if "fillcolor" in trace] == colours[1:4]


@pytest.mark.long
@pytest.mark.parametrize("folders", sampled(["one per format", "all"], in_ci=["one per format"]))
def test_folders_of_earlier_releases(browser, serve, folders):
    stored = ROOT / "tests/releases/stored"
    with open_page(browser, serve(stored)[0]) as page:
        shown(page, "#run", "format1/run")
        runs = page.locator("#run option").filter(has_not_text="sweep: ")
        ids = runs.evaluate_all("options => options.map(one => one.value)")
        assert {"format1/run", "format1/tree", "format2/interrupted", "format2/frozen/run"} < set(ids)
        if folders == "one per format":
            ids = [min(of_format) for _, of_format in groupby(sorted(ids), lambda id_: id_.split("/")[0])]
            assert len(ids) == FORMAT - 1
        for id_ in ids:
            folder = next(stored.glob(f"{id_}.*.partial"), stored / id_)  # an unfinished point of a sweep
            summary = json.loads((folder / "summary.json").read_text())
            page.locator("#run").select_option(id_)
            page.locator(f"#totals [title='wall_s = {summary['wall_s']}']").wait_for()
            assert shown(page, "#status") == summary["how"]
            assert page.locator("#map [data-device]").count() == summary["devices"]
            # Private sites report neither losses nor scores, and the script had not yet logged its score.
            if id_ in ("format7/sites/run", "format8/script/interrupted"):
                continue
            name = summary.get("score", {"name": "accuracy"})["name"]  # format 1 has only accuracies
            of_devices = summary.get("score_mean", summary["accuracy_mean"])
            assert headline_score(page, name) == near(summary.get("mean_model_score") or of_devices)
            assert plotted(page, "loss")


@pytest.mark.long
def test_runs_without_energy_links_or_valid_results(browser, serve, whole_run, tmp_path):
    alone = whole_run("aggregation.kind=none", "runtime.clock=wall", "training.learning_rate=1e30", code=1)
    shutil.copytree(alone.out, tmp_path / "alone")
    (tmp_path / "damaged").mkdir()
    shutil.copy(alone.out / "experiment.toml", tmp_path / "damaged")
    (tmp_path / "damaged/events.jsonl").write_text("no event\n" * 2)
    with open_page(browser, serve(tmp_path)[0] + "#run=alone&axis=joules") as page:
        assert "Invalid results" in shown(page, "#alerts", alone.summary["invalid_reason"])
        shown(
            page, "#learning .verdict", "No, it diverged"
        )  # the stored summary may come before the log is read
        assert shown(page, "#worst-link .verdict", "None") == "None in use"
        assert shown(page, "#chart-loss .xtitle") == "round"
        assert page.locator("#energy").is_hidden()
        assert page.locator("#links").is_hidden()
        assert page.get_by_label("energy", exact=True).is_hidden()
        page.locator("#run").select_option("damaged")
        assert shown(page, "#alerts", "events.jsonl")
        assert page.locator("#content").is_hidden()


@pytest.mark.long
def test_of_many_devices_the_notable_ones_stand_out(browser, serve, whole_run, tmp_path):
    """A made-up ring of 100, with one link that loses most of its packets, and one slow device."""
    run, ring = whole_run(), range(100)
    [started], report = run.events("started"), run.events("report")[0]
    link = next(iter(report["links"].values())) | {"packets_sent": 10}
    edges = [started["edges"][0] | {"devices": [k, (k + 1) % 100], "packet_loss": [0.01] * 2} for k in ring]
    positions_m = [divmod(k - k % 2, 10) for k in ring]  # in pairs at the same place
    events = [
        started | {"pids": [*ring], "num_samples": [1] * 100, "positions_m": positions_m, "edges": edges}
    ]
    for round_, k in product(range(6), ring):
        others = ((k - 1) % 100, (k + 1) % 100)
        links = {other: link | {"packets_lost": 9 * ({k, other} == {40, 41})} for other in others}
        stages = dict.fromkeys(report["stages_wall_s"], 0.0) | {"train": 1.0 if k == 77 else 0.1}
        times = {"stages_wall_s": stages | {"wait": 1 - stages["train"]}, "wall_s": 1.0}
        events.append(report | times | {"device": k, "round": round_, "links": links})
    events.append(run.events("ended")[0] | {"rounds": [6] * 100})
    (tmp_path / "events.jsonl").write_text("".join(json.dumps(event) + "\n" for event in events))
    (tmp_path / "experiment.toml").write_text("devices = 100\nrounds = 6\n")

    with open_page(browser, serve(tmp_path)[0]) as page:
        shown(page, "#round-text", "round 6 of 6")
        assert shown(page, "#worst-link .verdict", "Link").split()[1::2] == ["40", "41"]
        assert page.locator("#map [data-device]").count() == 100
        assert page.locator("#map .device text").all_text_contents() == ["40", "41", "77"]
        assert page.locator("#map .link").count() == 1
        boxes = """() => [...document.querySelectorAll("#map .body")]
            .map(one => one.getBoundingClientRect()).map(({x, y, width}) => [x, y, width])"""
        x, y, width = np.array(page.evaluate(boxes)).T  # in one step, since the map may be redrawn
        gaps = pdist(np.c_[x + width / 2, y + width / 2]) - pdist(width[:, None], lambda a, b: (a + b)[0] / 2)
        assert gaps.min() > 0, "devices overlap"
        assert (len(cells(page, "timeline", 1)), cells(page, "timeline", 1)[0]) == (12, "77 straggler")
        page.locator("#device").select_option("99")
        shown(page, "#links .note", "2 links of device 99")
        assert cells(page, "timeline", 1)[12:] == ["99"]
        page.locator("#all-rows").press("Enter")
        shown(page, "#all-rows", "busiest")
        assert len(cells(page, "timeline", 1)) == len(cells(page, "energy", 1)) == 100


def test_settings(browser, tmp_path):
    data = {"kind": "table", "file": "rows.csv", "label": MARKUP}
    write_run(tmp_path, [STARTED, *rounds_of([0])], data=data)
    write_html(tmp_path, tmp_path / "page.html")
    with open_page(browser, (tmp_path / "page.html").as_uri()) as page:
        assert shown(page, "#changed-settings li") == "devices = 3 (default: 8)"
        assert MARKUP in shown(page, "#changed-settings li", "data.label")
        assert not page.locator("#default-settings").is_visible()
        page.locator("#settings summary").click()
        assert page.locator("#default-settings").get_by_text("rounds = 30").is_visible()


def test_page_continues_with_a_new_server(browser, serve, tmp_path):
    """The second server has only the folder of the run, as with `hearsay resume --live`."""
    stopped = Ended(how="stopped", rounds=(1, 1, 1), wall_s=1)
    write_run(tmp_path / "ward", [STARTED, *rounds_of([0]), stopped])
    url, server = serve(tmp_path)
    with open_page(browser, url, loses_server=True) as page:
        assert shown(page, "#alerts", "Stopped").endswith("resume with its folder will restart the run.")
        server.send_signal(signal.SIGINT)
        shown(page, "#connection", "The server has stopped")
        server.communicate(timeout=RUN_WALL_S)
        write_run(tmp_path / "ward", [STARTED, *rounds_of(range(3))])
        new_url, _ = serve(tmp_path / "ward", urlsplit(url).port)
        shown(page, "#connection", "new token")
        with open_page(browser, new_url):
            shown(page, "#round-text", "round 3 of 3")
        assert page.locator("#connection").is_hidden()


def test_address_chooses_the_run_and_new_runs_do_not(browser, serve, tmp_path):
    def colours():
        rows = page.locator("#runs tbody tr:has(path)")
        return dict(
            rows.evaluate_all("rows => rows.map(row => [row.cells[1].innerText, row.cells[0].innerHTML])")
        )

    write_run(tmp_path / "a", [STARTED, *rounds_of([0])])
    with open_page(browser, serve(tmp_path)[0]) as page:
        shown(page, "#round-text", "round 1 of 1")
        for name in "bc":
            write_run(tmp_path / name, [STARTED, *rounds_of([0, 1])])
        shown(page, "#runs .note", "3 of 3")
        assert page.locator("#run").input_value() == "a"
        before = colours()
        page.get_by_label("Compare c").uncheck()
        shown(page, "#runs .note", "2 of 3")
        assert colours() == {name: before[name] for name in "ab"}

        root = page.url.partition("#")[0]
        page.goto(f"{root}#run=deleted")
        shown(page, "#empty", "has no run deleted")
        page.goto(f"{root}#run=b")
        shown(page, "#round-text", "round 2 of 2")


def test_scores_of_parts_are_marked_and_name_no_worst_device(browser, tmp_path):
    classes = ClassReport(majority_accuracy=0.1, is_part=True)
    write_run(tmp_path, [STARTED, *rounds_of([0, 1], accuracy=0.5, classes=classes)])
    write_html(tmp_path, tmp_path / "page.html")
    with open_page(browser, (tmp_path / "page.html").as_uri()) as page:
        assert "on parts of the test set" in shown(page, "#curve-key")
        assert "Worst" not in shown(page, "#learning .reason")


def test_curve_reaches_the_last_round_without_a_final_averaged_model(browser, tmp_path):
    events = [
        STARTED,
        *rounds_of([0]),
        MeanEvaluated(round=0, metrics={"accuracy": 0.25}, devices=3),
        CoordinatorLost(rounds=1),
        *rounds_of([1]),
        *rounds_of([2], accuracy=0.75),
        Ended(how="finished", rounds=(3, 3, 3), wall_s=1),
    ]
    write_run(tmp_path, events)
    write_html(tmp_path, tmp_path / "page.html")
    with open_page(browser, (tmp_path / "page.html").as_uri()) as page:
        assert headline_score(page) == 0.75
        assert plotted(page, "score") == [[[1, 3], [0.25, 0.75]]]
        assert "the last point is the mean over devices" in shown(page, "#curve-key")


def test_stopped_run_ends_with_its_last_complete_round(browser, tmp_path):
    events = [STARTED, *rounds_of([0], loss=2.0), *rounds_of([1], loss=0.5), make_report(0, 2, loss=9.0)]
    write_run(tmp_path / "a", [*events, Ended(how="stopped", rounds=(3, 2, 2), wall_s=1)])
    write_run(tmp_path / "b", [STARTED, Ended(how="finished", rounds=(7, 7, 7), wall_s=1)], rounds=99)
    (tmp_path / "b/summary.json").write_text(json.dumps({"valid": False, "rounds": 7}))
    write_html(tmp_path, tmp_path / "page.html")
    with open_page(browser, (tmp_path / "page.html").as_uri() + "#run=a") as page:
        assert shown(page, "#progress", "round").startswith("round 2 of 30")
        assert shown(page, "#round-text", "round") == "round 2 of 2"
        assert plotted(page, "loss") == [[[1, 2], [2, 0.5]]]
        assert "Training loss from 2.000 to 0.5000." in shown(page, "#learning .reason")
        row = page.locator("#runs tbody tr", has_text="finished").locator("td").all_text_contents()
        assert row[1:] == ["finished, invalid", "7", "\N{EN DASH}", "99"]
        assert page.locator("#runs thead .setting").all_text_contents() == ["rounds planned"]


def test_seven_tabs(browser, serve, tmp_path):
    write_run(tmp_path, name="first")
    url, pages = serve(tmp_path)[0], []
    with ExitStack() as stack:
        for _ in range(7):
            pages.append(stack.enter_context(open_page(browser, url)))
            shown(pages[-1], "#name", "first")
        shown(pages[0], "#connection", "paused")
        write_run(tmp_path, name="second")
        pages[0].locator("#name").click()
        for page in (pages[0], pages[-1]):
            shown(page, "#name", "second")


def test_report_that_compose_leaves(browser, whole_run, tmp_path, monkeypatch):
    run = whole_run()
    folder = shutil.copytree(run.out, tmp_path / "run")
    monkeypatch.setenv(HOST_RUNS, "./runs")
    monkeypatch.setenv(HOST_FOLDER, ".")
    with ComposeRun.open(draws=True, as_json=False) as compose:
        compose.launcher(ExternalLauncher(""), stored_experiment(folder), None, "node").on_folder(folder)
    with open_page(browser, (folder / "report.html").as_uri()) as page:
        assert_has_summary(page, run.summary)


def drawn_settings(seed):
    """Return one of 13 combinations of budgets, a server, sampled clients and groups, with a random fault."""
    rng = np.random.default_rng(seed)
    server = ["aggregation.kind=server"]
    aggregations = [[], server, [*server, "aggregation.participation=0.5"]]
    budgets = [[], ["budget.seconds=1.5", "rounds=1000"], ["budget.joules=[9,9,0.1,9]"]]
    kinds = [*(one + other for one, other in product(aggregations, budgets)), [*server, "data.clients=12"]]
    groups = ["data.kind=tests.support.grouped_rows:build", "data.partition=groups"]
    kinds += [groups, [*groups, *aggregations[2]], [*groups, *server, "data.clients=all"]]
    choices = [
        [kinds[seed]],
        [
            [],
            ['fault=[{kind="slow",devices=[1,3],round=1,wall_s=0.01}]'],
            ['fault=[{kind="kill",devices=[3],round=2}]', "runtime.restarts=0"],
        ],
        [[], ["training.evaluate=all"], ["training.evaluate=mean"]],
    ]
    return [f"seed={seed}", *(one for options in choices for one in options[rng.integers(len(options))])]


@pytest.mark.long
@pytest.mark.parametrize("seed", sampled(range(13), in_ci=[1, 8, 12]))
def test_final_numbers_are_those_of_the_summary(browser, whole_run, tmp_path, seed):
    run = whole_run(*drawn_settings(seed))
    assert run.summary["has_local_tests"] == (seed >= 10)
    write_html(run.out, tmp_path / "page.html")
    with open_page(browser, (tmp_path / "page.html").as_uri()) as page:
        assert_has_summary(page, run.summary)
        assert plotted(page, "loss")[0][1][-1] == near(run.summary["loss_mean"])
        assert plotted(page, "consensus")[0][1][-1] == near(run.summary["consensus_distance"])
        named = re.findall(r"\d+", shown(page, "#slowest .verdict"))
        assert list(map(int, named)) == run.summary["stragglers"]["devices"]
        assert f"{run.summary['devices'] - len(run.summary['devices_lost'])} " in shown(page, "#progress")
