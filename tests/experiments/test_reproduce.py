"""Reproduction pages: comparisons, verdicts on fake results, contents of the page, and its folder."""

import re
from html import escape
from pathlib import Path

import pytest
from matplotlib.figure import Figure

from coordinator.network.network import lay_out
from hearsay.papers.comparison import EXPERIMENTS, Arm, Comparison, Measured, Shown, Table
from hearsay.papers.comparisons.links import joint_success, snr_db_for
from hearsay.papers.comparisons.p2.analog import analog_over_snr
from hearsay.papers.comparisons.p2.contraction import measured_contraction
from hearsay.papers.comparisons.p2.loss_threshold import loss_threshold
from hearsay.papers.comparisons.p2.paper import QUADRATIC, REGRESSION
from hearsay.papers.comparisons.p2.success import target_over_success
from hearsay.papers.page.folder import Mark, page_folder
from hearsay.papers.page.page import Call, write_page
from hearsay.papers.pilot import pilot_of
from hearsay.papers.reproduce import PAPERS, Reproduced, Section, find_paper
from hearsay.papers.verdicts import Verdict
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.radio.link_budget import mean_packet_loss
from tests.support.fake_runs import experiments_of, fake_run, summary

SOFTMAX, DIGITS = EXPERIMENTS / "p2-digits-softmax.toml", EXPERIMENTS / "p2-digits.toml"


def measured(comparison, fake_summary):
    """Return fake runs of a comparison.

    `fake_summary` returns the changes to the summary of an arm and seed, or None if there is no run.
    """
    runs = []
    for (arm, seed), experiment in experiments_of(comparison).items():
        changes = fake_summary(arm, seed)
        if changes is not None:
            runs.append(fake_run(arm, Path("nowhere"), experiment, summary(**changes)))
    return Measured(tuple(runs))


def outcomes(shown):
    return [verdict.outcome for verdict in shown.verdicts]


def arm_of(text):
    """Split an arm's name into the name of its line and p."""
    line, _, p = text.rpartition("p = ")
    return line.rstrip(", "), float(p)


# Links


@pytest.mark.parametrize("success", [0.9, 0.5, 0.1])
def test_snr_for_a_link_success(success):
    experiment = load(SOFTMAX)
    snr_db = snr_db_for(experiment, success)
    loss = mean_packet_loss(experiment.radio, snr_db, 8 * experiment.codec.packet_bytes)
    assert (1 - loss) ** 2 == pytest.approx(success, rel=1e-4)  # both directions are independent
    assert snr_db_for(experiment, 1.0) > snr_db


def test_snr_for_a_link_success_with_fading():
    experiment = load(SOFTMAX, ["radio.fading=rayleigh"])
    snr_db = snr_db_for(experiment, 0.5)
    one_way = 1 - mean_packet_loss(experiment.radio, snr_db, 8 * experiment.codec.packet_bytes)
    assert one_way**2 < joint_success(experiment, snr_db) < one_way
    assert joint_success(experiment, snr_db) == pytest.approx(0.5, abs=1e-5)


# Papers


@pytest.mark.parametrize("name", PAPERS)
@pytest.mark.parametrize("size", ["quick", pytest.param("full", marks=pytest.mark.long)])
def test_comparisons_of_all_papers(name, size):
    comparisons = getattr(PAPERS[name], size)()
    assert len({comparison.name for comparison in comparisons}) == len(comparisons)
    experiments = [experiment for one in comparisons for experiment in experiments_of(one).values()]
    assert len({name for one in comparisons for name in one.experiments()}) == len(experiments)
    for comparison in comparisons:
        assert len({arm.name for arm in comparison.arms}) == len(comparison.arms)
        lay_out(next(iter(experiments_of(comparison).values())))
        assert not set(comparison.seeds) & set(pilot_of(comparison).seeds)
        assert len({len(arm.candidates) for arm in comparison.arms if arm.candidates}) <= 1  # equal tuning
    kinds = {experiment.data.kind for experiment in experiments}
    if size == "quick":
        assert not {"fashion_mnist", "cifar10"} & kinds
        assert {experiment.transport.kind for experiment in experiments} == {"memory"}
    elif name in ("p1", "p2"):
        assert {"fashion_mnist", "cifar10"} < kinds


def test_only_some_comparisons():
    [found] = PAPERS["p1"].comparisons(quick=True, only=["budgets"])
    assert found.name == "budgets"
    with pytest.raises(BadInput, match=r"--only budget: not on this page; expected one of .*budgets"):
        PAPERS["p1"].comparisons(quick=True, only=["budget"])


def test_unknown_paper_names_nearest():
    with pytest.raises(BadInput, match=r"reproduce p3: no such paper; .*p[12]"):
        find_paper("p3")


def test_budgets_and_rounds_of_the_arms():
    comparison, *_ = PAPERS["p1"].quick()
    found = experiments_of(comparison)
    assert len({experiment.budget for experiment in found.values()}) == 1
    for (arm, _), experiment in found.items():
        assert (experiment.rounds == load(comparison.file).rounds) == (arm == "adaptive")
        assert experiment.training.is_adaptive == (arm == "adaptive")


def test_losses_of_the_arms():
    comparison = target_over_success(QUADRATIC, successes=(1.0, 0.5), promised_at=0.8, seeds=(1,))
    for (arm, _), experiment in experiments_of(comparison).items():
        there, back = lay_out(experiment).graph.edges[0, 1]["packet_loss"].values()
        assert (1 - there) * (1 - back) == pytest.approx(arm_of(arm)[1])


# Verdicts on fake runs


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (1.0, ["supported", "supported"]),
        (1.3, ["contradicted", "supported"]),
        (0.7, ["contradicted", "supported"]),
    ],
)
def test_contraction_verdicts(error, expected):
    successes = (0.9, 0.5)
    comparison = measured_contraction(SOFTMAX, successes=successes, seeds=(1, 2, 3))

    def fake_summary(arm, seed):
        if arm == "no exchange":
            return {"consensus_distance": 2.0 * seed}
        graph, p = arm_of(arm)
        # (14) of docs/theory.md for W = J of ten devices: mu = 1, w = 1/10; a ring's is above 0.7.
        rho = (1 - p) ** 2 + 2 * p * (1 - p) / 10 if graph == "complete" else 0.3
        return {"consensus_distance": 2.0 * seed * (rho * error) ** 0.5}

    shown = comparison.show(measured(comparison, fake_summary))
    assert outcomes(shown) == expected
    row = next(row for row in shown.table.rows if row[:2] == ("complete", "0.5"))
    assert row[4] == "0.3"  # 0.25 + 0.05


def test_contraction_verdict_of_a_slow_ring():
    comparison = measured_contraction(SOFTMAX, successes=(0.5,), seeds=(1, 2))
    shown = comparison.show(measured(comparison, lambda arm, seed: {"consensus_distance": float(seed)}))
    assert outcomes(shown)[1] == "contradicted"  # the distance was not reduced


def test_loss_threshold_verdicts():
    comparison = loss_threshold(
        DIGITS, {"regression": REGRESSION, "CNN": {}}, successes=(1.0, 0.7, 0.5, 0.1), seeds=(1, 2)
    )
    limits = {"regression": 0.6, "CNN": 0.2}

    def fake_summary(arm, seed):
        line, p = arm_of(arm)
        return {"score_mean": 0.9 + 0.01 * seed - 0.4 * (p < limits[line]), "consensus_distance": 1 / p}

    shown = comparison.show(measured(comparison, fake_summary))
    assert shown.notes == (
        "regression: the loss threshold is p = 0.7.",
        "CNN: the loss threshold is p = 0.5.",
    )
    assert outcomes(shown) == ["supported"] * 4
    assert "the bound gives no p_min" in comparison.text
    flat = measured(comparison, lambda arm, seed: {"score_mean": 0.9})
    assert outcomes(comparison.show(flat)) == ["supported", "contradicted"] * 2


def test_analog_payload_verdicts():
    comparison = analog_over_snr(DIGITS, REGRESSION, snrs_db=(0, 20), seeds=(1, 2, 3))

    def fake_summary(arm, seed):
        worse = arm == "models, 0 dB"
        return {
            "score_mean": 0.3 * seed - 0.2 * worse,
            "consensus_distance": seed * (4.0 if worse else 1.0),
        }

    assert outcomes(comparison.show(measured(comparison, fake_summary))) == [
        "supported",
        "supported",
        "supported",
    ]
    further = measured(
        comparison,
        lambda arm, seed: {"score_mean": 0.5, "consensus_distance": 1.0 + arm.startswith("differences")},
    )
    assert outcomes(comparison.show(further)) == ["supported", "contradicted", "supported"]


# The page


def make_comparison(**changes):
    usual = {"name": "one", "title": "One thing", "text": "What it is.", "file": SOFTMAX}
    usual |= {"arms": (Arm("a"), Arm("b", {"rounds": 3})), "seeds": (1, 2), "show": lambda measured: None}
    return Comparison(**(usual | changes))


def make_shown():
    figure = Figure(figsize=(2, 1))
    figure.subplots().plot([1, 2])
    return Shown(
        figure=figure,
        caption="A figure.",
        table=Table(("x", "y"), [("1", "a | b < c")]),
        verdicts=(
            Verdict("It holds", "supported", "1 ± 0"),
            Verdict("So does this", "contradicted", "2 ± 0"),
        ),
        notes=("A note.",),
    )


def make_page(folder, *, interrupted=False, is_part=False, **changes):
    usual = {
        "sections": (Section(make_comparison(), make_shown(), 4, 8.0, "learning_rate = 0.0065"),),
        "failures": {},
        "invalid": {},
        "num_runs": 4,
        "num_finished": 4,
        "num_before": 0,
        "wall_s": 12.0,
    }
    call = Call(
        "hearsay reproduce p2 --quick",
        True,
        2,
        interrupted=interrupted,
        machine=("two cores",),
        is_part=is_part,
    )
    write_page(PAPERS["p2"], Reproduced(**(usual | changes)), call, folder)
    return (folder / "index.html").read_text(), (folder / "page.md").read_text()


def test_page_contents(tmp_path):
    html, markdown = make_page(tmp_path)
    for text in (html, markdown):
        assert "hearsay reproduce p2 --quick" in text
        assert "arXiv 2308.06496" in text
        assert "4 of 4 runs finished; this call took 12 s of wall-clock time, with 2 runs at a time" in text
        assert text.count("contradicted") >= 3
        assert "b: --set rounds=3" in text
        assert "learning_rate = 0.0065" in text
        assert "seeds 1, 2" in text
        assert "two cores" in text
    assert "a | b &lt; c" in html
    assert "a \\| b < c" in markdown
    assert "![A figure.](one.png)" in markdown


def test_part_of_a_page_keeps_the_whole_one(tmp_path):
    whole = make_page(tmp_path)
    assert make_page(tmp_path, is_part=True, num_runs=9) == whole
    assert "4 of 9 runs" in (tmp_path / "only-page.md").read_text()


def test_html_page_has_no_external_files(tmp_path):
    html, _ = make_page(tmp_path)
    assert re.findall(r'src="([a-z/:]+)', html) == ["data:image/png"]
    assert not re.search(r"<script|<link|url\(", html)
    assert (tmp_path / "one.png").read_bytes().startswith(b"\x89PNG")


def test_incomplete_page(tmp_path):
    for text in make_page(
        tmp_path,
        interrupted=True,
        failures={"one,a,seed=1": "no <luck>"},
        invalid={"one,b,seed=2": "diverged"},
        num_finished=1,
        num_before=1,
        sections=(Section(make_comparison(), None, 0, 0.0, ""),),
    ):
        assert "1 of 4 runs finished, 1 of them by an earlier call" in text
        assert "Interrupted" in text
        assert f"--out {tmp_path}" in text
        assert "no pilot" in text
        assert "1 run failed" in text
        assert "1 run not valid" in text
        assert "one,b,seed=2: diverged" in text
        assert re.search(r"one,a,seed=1: no (\\<|&lt;)luck", text)
        assert "No run of this comparison was finished." in text


# The folder of a page


def test_page_folder_is_reused_by_the_same_page(tmp_path):
    out = tmp_path / "page"
    for _ in range(2):
        assert page_folder(out, Mark(paper="p1", quick=True)) == out
    for other in (Mark(paper="p1", quick=False), Mark(paper="p2", quick=True)):
        with pytest.raises(BadInput, match="the page of reproduce p1 --quick"):
            page_folder(out, other)


def test_folder_with_other_files_is_refused(tmp_path):
    (tmp_path / "mine").write_text("keep")
    with pytest.raises(BadInput, match="no page"):
        page_folder(tmp_path, Mark(paper="p1", quick=True))
    assert [path.name for path in tmp_path.iterdir()] == ["mine"]


def test_html_has_the_blocks_of_the_markdown(tmp_path):
    html, markdown = make_page(tmp_path)
    assert '<td class="contradicted">contradicted</td>' in html
    assert "Settings of each arm:\n\n```\na: \nb: --set rounds=3\n```" in markdown
    assert "<details><summary>Settings of each arm</summary><pre><code>a: \nb: --set rounds=3\n" in html
    assert html.count("<details>") == html.count("</details>") == 2


def test_the_reason_of_a_failure_stays_text(tmp_path):
    reason = "<b>__init__</b> *a* `b` &lt;\n\n![c](missing.png)"
    html, _ = make_page(tmp_path, failures={"a, seed 1": reason})
    assert f"<li>a, seed 1: {escape(' '.join(reason.split()))}</li>" in html
