"""Published step counts of three decentralized methods, on the authors' seeded quadratics.

Vogels et al., "RelaySum for Decentralized Deep Learning on Heterogeneous Data", NeurIPS 2021, figure 7: the
steps until the mean model of 32 devices is within 1e-6 of the minimum. The records are those of the authors'
notebook. It prints half of the learning rate that it ran, since their tuner halves it before storing it.
"""

import runpy
import shutil

import numpy as np
import pytest

from hearsay import load
from tests.support import ROOT

REFERENCE = ROOT.parent / "shared/references/relaysum"
EXACT_DIFFUSION = ("method=exact_diffusion", "aggregation.correction_step=1.0")
EXAMPLE = ROOT / "examples/papers/relaysum.py"
RELAY_SUM = (f"aggregation.method={EXAMPLE}:RelaySum", "graph.kind=edges", "graph.file=chain.txt")

pytestmark = [
    pytest.mark.long,
    pytest.mark.optional,
    pytest.mark.processes,
    pytest.mark.skipif(not REFERENCE.is_dir(), reason=f"the problem of the paper is not in {REFERENCE}"),
]


@pytest.mark.release
@pytest.mark.parametrize(
    ("method", "heterogeneity", "printed_rate", "steps"),
    [
        pytest.param(EXACT_DIFFUSION, 0.1, 0.1953125, 34, id="exact diffusion, similar data"),
        pytest.param(EXACT_DIFFUSION, 10, 0.15625, 54, id="exact diffusion"),
        pytest.param(("method=gradient_tracking",), 0.1, 0.019330978393554688, 301, id="gradient tracking"),
        pytest.param(RELAY_SUM, 10, 0.8984375, 54, id="RelaySum of the example"),
    ],
)
def test_steps_are_the_published_ones(
    hearsay, tmp_path, monkeypatch, method, heterogeneity, printed_rate, steps
):
    monkeypatch.chdir(shutil.copytree(REFERENCE, tmp_path / "problem", copy_function=shutil.copyfile))
    settings = (
        f"data.zeta2={heterogeneity}",
        f"training.learning_rate={2 * printed_rate}",
        f"rounds={steps}",
        "resources.devices_per_process=32",
    )
    run = hearsay("record.toml", *method, *settings, "resources.gpus=none")
    code, _, stderr = run.finish()
    assert code == 0, stderr
    gap = runpy.run_path("problem.py")["gap"]
    means = load(run.out).rounds.groupby("round")[[f"x{i}" for i in range(10)]].mean().to_numpy()
    assert [gap(x, heterogeneity) < 1e-6 for x in means] == [False] * (steps - 1) + [True]


@pytest.mark.optional
def test_the_example_has_the_published_problem():
    a, b, best = runpy.run_path(str(REFERENCE / "problem.py"))["quadratics"](10)
    data = runpy.run_path(str(EXAMPLE))["quadratics"](0)
    np.testing.assert_allclose(data.x, a.reshape(-1, 10), atol=1e-6)
    np.testing.assert_allclose(data.y.ravel(), b.ravel(), atol=1e-5)
    np.testing.assert_allclose(data.test_y.ravel(), data.test_x @ best, atol=1e-6)
