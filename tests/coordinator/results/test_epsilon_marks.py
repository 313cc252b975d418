"""An epsilon that is no guarantee is marked wherever it is shown, also for a run of release 0.3."""

import shutil

import pytest
from rich.console import Console

import hearsay
from coordinator.results.summary.table import print_summary
from hearsay.planning.overview import plan_tables
from hearsay.planning.plan import make_plan
from protocol.experiment.files.toml_file import load
from tests.support import ROOT
from tests.support.pages import shown

SEED = "epsilon is no guarantee: the noise can be computed from the known seed; set privacy.secret = true"


def printed(write):
    console = Console(width=200)
    with console.capture() as output:
        write(console)
    return output.get()


def test_stored_run(tmp_path):
    folder = shutil.copytree(ROOT / "tests/releases/stored/format3/privacy/run", tmp_path / "run")
    summary, document = hearsay.load(folder).summary, shown(folder)
    assert summary.epsilon_caveats == (SEED,)
    assert document["summary"]["epsilon_caveats"] == [SEED]
    assert SEED in document["warnings"]
    marked, plain = (
        printed(lambda console, one=one: print_summary(one, console))
        for one in (summary, summary.model_copy(update={"epsilon_caveats": ()}))
    )
    assert f"{summary.epsilon:.4g} (no guarantee)" in marked
    assert SEED in marked
    assert "guarantee" not in plain


@pytest.mark.processes
@pytest.mark.long
def test_plan_without_links():
    plan = make_plan(load(ROOT / "experiments/private.toml", ["aggregation.kind=none", "privacy.delta=0.1"]))
    text = printed(lambda console: console.print(*plan_tables(plan)))
    assert f"{plan.epsilon:.4g} (no guarantee)" in text
    assert SEED in text
    assert "privacy.delta = 0.1 is not below 1 / 360 samples" in text
