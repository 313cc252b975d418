"""`hearsay table` and the bands of `hearsay plot`, from handwritten logs."""

import shutil
import subprocess

import pandas as pd
import pytest
from matplotlib.figure import Figure
from scipy import stats

import hearsay
from coordinator.results.log.event_log import EventLog
from coordinator.results.log.thinning import thin
from hearsay.sweeps.analysis.curves import read_curves
from hearsay.sweeps.analysis.curves_figure import caption
from protocol.experiment.sections.runtime import Log
from tests.support.builders import make_cost, make_report
from tests.support.cli import invoke
from tests.support.logs import ENDED, STARTED

NAMES = ("[a] 5% R&D_{x} #1", r"=$\nothing$ ~^", "*<b>|--[/red] λ≤é")


def write_run(folder, settings, accuracies, step_s=1.0):
    """Write a run of three devices, each of which spends 100 bytes, and `step_s` joules, in a round."""
    folder.mkdir(parents=True)
    (folder / "experiment.toml").write_text(settings)
    with EventLog.create(folder, Log()) as log:
        log.append(STARTED)
        for round_, accuracy in enumerate(accuracies):
            cost = make_cost(air_s=step_s * (round_ + 1), compute_j=step_s, idle_j=0, tx_bytes=40)
            for device in range(3):
                log.append(
                    make_report(device, round_, accuracy=accuracy, cost=cost, bytes_sent=100, links={})
                )
        log.append(ENDED)
    return folder


@pytest.fixture
def runs(tmp_path):
    """Return a folder with two graphs at two SNRs, where the cells have one to three seeds."""
    cells = {
        ("ring", 5): [(0.1, 0.2), (0.1, 0.4), (0.1, 0.6)],
        ("ring", 10): [(0.5, 0.7), (0.3, 0.9)],
        ("complete", 10): [(0.8, 0.95)],
    }
    for (graph, snr_db), seeds in cells.items():
        for seed, accuracies in enumerate(seeds):
            settings = f"seed = {seed}\ngraph.kind = '{graph}'\nradio.snr = 'given'\nradio.snr_db = {snr_db}"
            write_run(tmp_path / "runs" / f"{graph}-{snr_db}-{seed}", settings, accuracies)
    return tmp_path / "runs"


@pytest.fixture
def named(tmp_path):
    """Return a folder of runs whose names are markup in some format."""
    for number in range(len(NAMES)):
        for seed in (1, 2):
            settings = f"name = 'v{number}'\nseed = {seed}\nrounds = {number + 1}"
            write_run(tmp_path / "named" / f"v{number}-{seed}", settings, [0.25 * seed], step_s=1e-7 * seed)
    return tmp_path / "named", *(f"--label=v{number}={name}" for number, name in enumerate(NAMES))


def succeed(*arguments):
    result = invoke(*arguments)
    assert result.exit_code == 0, result.output
    return result.stdout


def test_each_cell_has_its_own_seeds(runs):
    lines = succeed("table", runs, "--x", "radio.snr_db", "--band", "std").splitlines()
    rows = [" ".join(line.split()) for line in lines]
    assert rows[2:4] == ["SNR (dB)", "Graph 5 10"]
    assert rows[5:7] == ["complete \N{EN DASH} 0.950 (1)", "ring 0.400 ± 0.200 (3) 0.800 ± 0.141 (2)"]
    assert rows[8].startswith("Mean and standard deviation, n = 1 to 3 seeds")


def test_baseline_without_the_setting_holds_at_each_value(runs):
    for seed, accuracy in enumerate((0.8, 1.0)):
        write_run(runs / f"ideal-{seed}", f"seed = {seed}\nradio.kind = 'ideal'", [accuracy])
    frame = hearsay.table(*runs.glob("[ri]*"), x="radio.snr_db")
    ideal = frame[frame["curve"].str.contains("ideal")]
    assert ideal["radio.snr_db"].tolist() == [5, 10]
    assert ideal["num_seeds"].tolist() == [2, 2]
    assert ideal["mean"].tolist() == pytest.approx([0.9, 0.9])
    text = " ".join(succeed("table", runs, "--x", "radio.snr_db").split())
    assert "runs on which radio.snr_db has no effect are repeated at each value" in text
    assert "same seed" not in text


def test_labels_omit_a_default_without_effect(runs):
    write_run(runs / "ideal", "graph.kind = 'ring'\nradio.kind = 'ideal'", [0.9])
    labels = hearsay.table(*runs.glob("[ri]*"))["curve"]
    assert sorted(labels) == ["digital, 10", "digital, 5", "ideal, -"]


def test_faults_name_each_run_once(runs, tmp_path):
    twins = [write_run(tmp_path / parent / "twin", "radio.kind = 'ideal'", [0.9]) for parent in "ab"]
    found = read_curves([runs, *twins], x="radio.snr_db", y="", band="seed")
    assert found.faults == ["same seed as another run: [twin], [twin]"]


def test_baseline_needs_no_numeric_default(tmp_path):
    for share in (0.2, 0.5):
        settings = f"radio.access = 'aloha'\nradio.contention.send_probability = {share}"
        write_run(tmp_path / f"aloha-{share}", settings, [share])
    write_run(tmp_path / "tdma", "radio.access = 'tdma'", [0.9])
    frame = hearsay.table(tmp_path, x="radio.contention.send_probability")
    assert frame[frame["curve"] == "tdma"]["radio.contention.send_probability"].tolist() == [0.2, 0.5]


def test_csv_equals_the_data_frame(runs, tmp_path):
    succeed("table", runs, "--x", "radio.snr_db", "--label", "ring=Ring", "--out", tmp_path / "t.csv")
    frame = hearsay.table(runs, x="radio.snr_db", labels={"ring": "Ring"})
    assert frame["curve"].tolist() == ["complete", "Ring", "Ring"]
    assert frame["half_width"][1] == pytest.approx(4.3027 * 0.2 / 3**0.5, rel=1e-4)
    pd.testing.assert_frame_equal(
        pd.read_csv(tmp_path / "t.csv", keep_default_na=False, na_values={"std": "", "half_width": ""}),
        frame,
        check_dtype=False,
    )


def test_costs_need_all_seeds_to_reach_the_target(runs):
    frame = hearsay.table(runs, x="radio.snr_db", target=0.45)
    assert frame["num_reached"].tolist() == [1, 1, 2]
    costs = frame[["rounds_to_target", "bytes_to_target", "air_s_to_target", "joules_to_target"]]
    assert costs.loc[1].isna().all()
    assert costs.loc[2].tolist() == [1.5, 450, 1.5, 4.5]
    text = succeed("table", runs, "--x", "radio.snr_db", "--target", "0.45", "--band", "std")
    assert "ring 10 2 0.800 ± 0.141 2 1.50 ± 0.71 (1.80 ± 0.85)e-4 1.50 ± 0.71 4.5 ± 2.1" in " ".join(
        text.split()
    )


def test_target_table_omits_constant_columns_and_has_a_label(runs, tmp_path):
    succeed("table", *runs.glob("ring-10-*"), "--target", "0.45", "--out", tmp_path / "to 45%.tex")
    latex = (tmp_path / "to 45%.tex").read_text()
    assert r"Runs & Test accuracy & Rounds & Radio (MB) & Time (s) & Energy (J) \\" in latex
    assert "n = 2 seeds" in latex
    assert "seeds that reach the score in each row: 2" in latex
    assert r"\label{tab:to-45-}" in latex


SCORES = {"ring": {1: 0.5, 2: 0.7, 3: 0.2, 4: 0.9}, "star": {3: 0.26, 2: 0.71, 1: 0.53, 5: 0.1}}


@pytest.fixture
def paired(tmp_path):
    """Return a folder with two graphs that share three of their four seeds."""
    for graph, scores in SCORES.items():
        for place, (seed, score) in enumerate(scores.items()):
            write_run(
                tmp_path / "paired" / f"{graph}-{place}", f"seed = {seed}\ngraph.kind = '{graph}'", [score]
            )
    return tmp_path / "paired"


def test_differences_are_those_of_a_paired_t_test(paired, tmp_path):
    test = stats.ttest_rel(*([SCORES[graph][seed] for seed in (1, 2, 3)] for graph in ("star", "ring")))
    frame = hearsay.table(paired, against="ring")
    assert frame["num_pairs"].tolist() == [0, 3]
    mean, half = frame.loc[1, ["difference", "difference_half_width"]]
    assert (mean - half, mean + half) == pytest.approx(test.confidence_interval())
    assert frame["difference_std"][1] == pytest.approx(stats.tstd([0.03, 0.01, 0.06]))
    succeed("table", paired, "--against", "ring", "--out", tmp_path / "t.csv")
    assert pd.read_csv(tmp_path / "t.csv")["difference"][1] == pytest.approx(0.1 / 3)
    text = " ".join(succeed("table", paired, "--against", "ring").split())
    assert "star 4 0.400 ± 0.433 +0.033 ± 0.063 (3)" in text
    text = " ".join(succeed("table", paired, "--against", "star", "--x", "rounds", "--band", "std").split())
    assert "Δ ring -0.033 ± 0.025 (3)" in text


def test_differences_need_one_partner_for_each_seed(paired):
    with pytest.raises(hearsay.BadInput, match="no other row has its seeds"):
        hearsay.table(paired / "ring-3", paired / "star-3", against="ring")
    shutil.copytree(paired / "ring-0", paired / "again")
    with pytest.raises(hearsay.BadInput, match="several runs could be paired for one seed of 'star'"):
        hearsay.table(paired, against="ring")


def test_notes_name_models_that_differ(tmp_path):
    for kind in ("gossip", "server"):
        write_run(tmp_path / kind, f"aggregation.kind = '{kind}'", [0.5])
    note = "scores are those of the devices' own models (gossip), the server's model as received (server)"
    assert note in hearsay.table(tmp_path).attrs["notes"]
    assert "model" not in str(hearsay.table(tmp_path, y="loss").attrs["notes"])
    assert "model" not in str(hearsay.table(tmp_path / "server", target=0.1).attrs["notes"])


def test_headings(tmp_path):
    folder = write_run(tmp_path / "run", "budget.seconds = 5", [0.5])
    text = succeed("table", folder, "--x", "budget.seconds", "--y", "loss")
    assert text.startswith("Local training loss versus budget (seconds)")


def test_plot_draws_on_axes_that_take_mathematics_and_more_curves(runs):
    axes = Figure().subplots()
    assert hearsay.plot(*runs.glob("ring-5-*"), axes=axes, labels={"": "$a$"}) is axes
    hearsay.plot(*runs.glob("complete-*"), axes=axes)
    assert axes.lines[0].get_ydata() == pytest.approx([0.1, 0.4])
    assert axes.get_ylim()[1] > 0.95
    assert [text.get_text() for text in axes.get_legend().get_texts()] == [r"\$a\$"]
    assert axes.set_xlabel("$k$").get_parse_math()


def test_band_of_the_standard_deviation(runs):
    [curve] = read_curves(sorted(runs.glob("ring-5-*")), x="bytes", y="", band="std").curves
    assert curve.x.tolist() == [300, 600]
    assert [*curve.low, *curve.high] == pytest.approx([0.1, 0.2, 0.1, 0.6])


def test_bytes_include_the_rounds_that_a_log_has_dropped(tmp_path):
    folder = write_run(tmp_path / "run", "", [None] * 5 + [0.5])
    lines = (folder / "events.jsonl").read_bytes().splitlines(keepends=True)
    kept = list(thin(lambda: lines, 3, 6))
    assert b"thinned" in b"".join(kept)
    (folder / "events.jsonl").write_bytes(b"".join(kept))
    assert read_curves([folder], x="bytes", y="", band="seed").curves[0].x.tolist() == [1800]


@pytest.mark.parametrize(
    ("step_s", "how", "places", "means"),
    [
        (1.5, "after linear interpolation", [1.5, 2, 3], [0.45, 0.5 + 0.1 / 3, 0.6]),
        (5, "per evaluation", [5, 10], [0.5, 0.6]),
    ],
)
def test_caption_says_how_seeds_were_averaged(tmp_path, step_s, how, places, means):
    first = write_run(tmp_path / "1", "seed = 1", [0.2, 0.4])
    second = write_run(tmp_path / "2", "seed = 2", [0.6, 0.8], step_s)
    found = read_curves([first, second], x="air_s", y="", band="seed")
    assert f"seeds are averaged {how}; runs that end before others keep their last values" in caption(found)
    assert found.curves[0].x.tolist() == places
    assert found.curves[0].mean == pytest.approx(means)


def test_repeated_seed_is_named(runs):
    shutil.copytree(runs / "ring-5-0", runs / "again")
    with pytest.warns(UserWarning, match=r"same seed as another run: \[again\], \[ring-5-0\]"):
        hearsay.table(runs)


def test_folders_of_compare_have_the_names_of_their_variants(tmp_path):
    for name, rounds in (("Long", 2), ("Short", 1)):
        write_run(tmp_path / f"{name},seed=1", f"rounds = {rounds}", [0.5])
    assert hearsay.table(tmp_path)["curve"].tolist() == ["Long", "Short"]
    assert hearsay.table(tmp_path, x="rounds")["curve"].tolist() == ["", ""]


def test_names_stay_text(named, tmp_path):
    text = succeed("table", *named)
    assert all(name in text for name in NAMES)
    succeed("table", *named, "--out", tmp_path / "t.csv")
    assert pd.read_csv(tmp_path / "t.csv")["curve"].tolist() == [NAMES[0], f"'{NAMES[1]}", NAMES[2]]
    succeed("table", *named, "--out", tmp_path / "t.tex")
    assert r"{[}a] 5\% R\&D\_\{x\} \#1 & 2 & 0.375 $\pm$ 1.588 \\" in (tmp_path / "t.tex").read_text("ascii")
    succeed("plot", *named, "--label=v0=_a", "--out", tmp_path / "f.svg")
    assert all(f"<!-- {name} -->" in (tmp_path / "f.svg").read_text() for name in ("_a", NAMES[1]))


@pytest.mark.parametrize(
    ("option", "line"),
    [
        ("--x=joules", "name a setting, or use --target"),
        ("--x=radio.snr_bd", "did you mean 'radio.snr_db'"),
        ("--x=radio.packet_loss", "name a setting that the runs vary; radio.packet_loss has no effect with"),
        ("--band=device", "--band device"),
        ("--label=star=A", "expected OLD=NEW, with OLD one of 'complete, 10', 'complete'"),
        ("--label=ring=complete", "two curves would be called 'complete, 10'"),
        ("--against=star", "--against star: no such variant or row"),
        ("--y=joules_tx", "has no such total"),
        ("--target=high", "expected a score"),
        ("--out=t.xlsx", "end its name in .csv, .tex or .txt"),
    ],
)
def test_bad_input(runs, option, line):
    result = invoke("table", runs, option)
    assert (result.exit_code, result.stderr.count("\n")) == (2, 1)
    assert line in result.stderr


@pytest.mark.release
@pytest.mark.skipif(
    not all(map(shutil.which, ("pdflatex", "pdftotext"))), reason="needs pdflatex and pdftotext"
)
def test_latex_compiles_with_booktabs(named, runs, tmp_path):
    shutil.copytree(runs / "ring-5-0", runs / "again_#1")
    succeed("table", *named, "--target", "0.1", "--out", tmp_path / "long.tex")
    succeed("table", runs, "--x", "radio.snr_db", "--out", tmp_path / "wide.tex")
    succeed("table", *named, "--target=0.1", "--against", NAMES[0], "--out", tmp_path / "paired.tex")
    body = r"\begin{document}Text.\input{long}\input{wide}\input{paired}\end{document}"
    (tmp_path / "paper.tex").write_text(r"\documentclass[twocolumn]{article}\usepackage{booktabs}" + body)
    for command in (["pdflatex", "-halt-on-error", "paper"], ["pdftotext", "-layout", "paper.pdf"]):
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == 0, done.stdout
    text = " ".join((tmp_path / "paper.txt").read_text().split())
    for shown in ("[a] 5% R&D", "{x} #1", r"=$\nothing$", "*<b>|--[/red] λ≤", "0.800 ± 1.271 (2)", "†"):
        assert shown in text
