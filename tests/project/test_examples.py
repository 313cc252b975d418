"""The examples: parts keep their contracts, and experiments run outside of the project's folder."""

import importlib.util
import json
import shutil
import sys

import pytest
import torch

from hearsay import testing
from tests.support import ROOT

EXAMPLES = ROOT / "examples"


def part(file, name):
    return f"{EXAMPLES / file}:{name}"


@pytest.mark.parametrize("name", ["har", "regression"])
def test_contracts_of_data_and_models(name):
    testing.check_data(part(f"{name}.py", "data"))
    testing.check_model(part(f"{name}.py", "model"), (3, 64) if name == "har" else (3,), options={"width": 8})


def test_contract_of_model_of_tokens(tmp_path):
    (tmp_path / "words.py").write_text(
        "from torch import nn\n"
        "def bag(sample_shape, num_classes): return nn.EmbeddingBag(num_classes, num_classes)\n"
    )
    testing.check_model(f"{tmp_path}/words.py:bag", (16,), dtype=torch.int64)


def test_contracts_of_learning_parts():
    testing.check_partition(part("lab/partition.py", "one_large"), {"share": 0.3})
    testing.check_optimiser(part("lab/optimiser.py", "SignSGD"))
    testing.check_mixing_rule(part("lab/mixing_rule.py", "trimmed_mean"), {"liars": 1})
    testing.check_correction(part("lab/correction.py", "OuterMomentum"))
    testing.check_compressor(part("lab/compressor.py", "Companded"), {"mu": 20.0})
    testing.check_parameters(part("lab/random_part.py", "random_part"), {"share": 0.1})
    testing.check_method(part("paper/ours.py", "Ours"))


def test_contracts_of_channel_parts():
    testing.check_graph(part("lab/graph.py", "nearest"), {"num_links": 3})
    testing.check_path_loss(part("lab/path_loss.py", "two_slopes"), {"break_m": 5.0})
    testing.check_fading(part("lab/fading.py", "weibull"), {"shape": 3.0})
    testing.check_sink(part("lab/sink.py", "write_csv"), {"columns": ["round", "loss"]})


def test_broken_contracts(tmp_path):
    """A part is given as the function itself, as in tests of users."""
    file = tmp_path / "broken.py"
    file.write_text(
        "import torch, hearsay\n"
        "def first(own, neighbours): return neighbours[0]\n"
        "def half(own): return own / 2\n"
        "def flat(distance_m): return 60\n"
        "def first_half(num_values): return range(num_values // 2)\n"
        "def first_event(events): next(events)\n"
        "class Unscored(hearsay.Task):\n"
        "    def loss(self, model, batch): return model(batch.x).mean()\n"
        "    def evaluate(self, model, data): return {'auroc': 0.5}\n"
    )
    spec = importlib.util.spec_from_file_location("broken", file)
    broken = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(broken)
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "broken", broken)
        with pytest.raises(AssertionError, match="order of neighbours"):
            testing.check_mixing_rule(broken.first)
        with pytest.raises(AssertionError, match="although they are equal"):
            testing.check_mixing_rule(broken.half)
        with pytest.raises(AssertionError, match="parameter 30 is not exchanged"):
            testing.check_parameters(broken.first_half)
        with pytest.raises(AssertionError, match="60 dB at 1 m, but 60 dB at 1 km"):
            testing.check_path_loss(broken.flat)
        with pytest.raises(AssertionError, match="returns before the run is over"):
            testing.check_sink(broken.first_event)
        samples = testing.Samples(torch.zeros(4, 2), torch.zeros(4))
        with pytest.raises(AssertionError, match="auroc, and not the score 'loss'"):
            testing.check_task(broken.Unscored, torch.nn.Linear(2, 1), samples)


ONE_PROCESS = "transport.kind=memory"
ENOUGH = {
    "iris.toml": [ONE_PROCESS],
    "regression.toml": ["rounds=16", ONE_PROCESS],
    "learning.toml": ["rounds=8"],
    "sites.toml": ["rounds=25", ONE_PROCESS],
    "experiment.toml": ["variant=Ours", ONE_PROCESS],
    "har.toml": ["rounds=14", "devices=4", ONE_PROCESS],
}


@pytest.mark.processes
@pytest.mark.parametrize(
    "file",
    [
        path.relative_to(EXAMPLES)
        for path in sorted(EXAMPLES.rglob("*.toml"))
        if path.name not in ("channel.toml", "network.toml")  # in test_custom_channel.py and test_own_loop.py
        and path.parent.name not in ("p1", "p2")  # test_study_examples.py runs all their variants
    ],
    ids=str,
)
def test_examples_run(shell, tmp_path, file):
    """They learn something, with nothing but their own folder."""
    shutil.copytree(EXAMPLES, tmp_path / "mine")
    code, stdout, stderr = shell(
        "run",
        tmp_path / "mine" / file,
        "--set=training.evaluate_every=0",
        *(f"--set={setting}" for setting in ENOUGH.get(file.name, ())),
        "--json",
        "--no-figure",
        "--out",
        tmp_path / "run",
    )
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert (
        summary["score_worst"] < 0.2 if summary["score"]["name"] == "rmse" else summary["score_worst"] > 0.8
    )
