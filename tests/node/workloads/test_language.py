"""Language models: layers, text, problems, and the objective of reinforcement learning."""

import json
from math import log

import numpy as np
import pytest
import torch
from matplotlib.image import imread

from coordinator.results.figures.stages import draw_stages
from coordinator.results.history.history import history
from coordinator.results.log.event_log import read_events
from node.learning.task import Samples
from node.workloads.language.decoding import END, complete
from node.workloads.language.deepseek import Cache
from node.workloads.language.problems import problems_of
from node.workloads.language.sums import draw, is_right, reward
from node.workloads.language.tasks import LanguageModelling
from node.workloads.language.text import python_documents, split
from node.workloads.models.build import build
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load as load_experiment
from protocol.experiment.sections.learning import Data, Model
from protocol.wire.messages.from_device import Report
from tests.support import ROOT
from tests.support.data import load

EXPERIMENTS = ROOT / "experiments"
PARAMETERS = {"pocket": 61_712, "tiny": 133_496, "small": 817_952}


def language_model(size="tiny", **settings):
    return build(Model(kind="deepseek", size=size, **settings), (129,), 256, seed=1).module


@pytest.mark.parametrize(("size", "number"), PARAMETERS.items())
def test_cache_changes_no_logits(size, number):
    """A cache holds latents, from which keys and values are never formed."""
    model = language_model(size).eval()
    assert sum(p.numel() for p in model.parameters()) == number
    tokens = torch.randint(256, (3, 40), generator=torch.Generator().manual_seed(0))
    with torch.no_grad():
        whole, cache = model(tokens), Cache(model.size, 3, 40, like=model.embedding.weight)
        parts = [model(tokens[:, :7], cache), *(model(tokens[:, k : k + 1], cache) for k in range(7, 40))]
    torch.testing.assert_close(torch.cat(parts, 1), whole, atol=1e-4, rtol=0)


def test_later_bytes_do_not_matter():
    model, tokens = language_model(multi_token=True), torch.randint(256, (1, 20))
    changed = tokens.clone()
    changed[0, 12:] += 1
    for before, after in zip(model.predict_two(tokens), model.predict_two(changed % 256), strict=True):
        torch.testing.assert_close(before[:, :11], after[:, :11])
        assert not torch.allclose(before[:, 12:], after[:, 12:])


def test_experts_by_hand():
    """Each token gets its shared expert, and its best routed ones with weights that sum to 1."""
    layer = language_model().layers[1].feed_forward
    x = torch.randn(1, 5, 64)
    with torch.no_grad():
        layer.bias[3] = 9.0  # always chosen, with the weight of its affinity
        for token, found in zip(x[0], layer(x)[0], strict=True):
            affinity = torch.sigmoid(layer.centroids @ token)
            chosen = (affinity + layer.bias).topk(2).indices
            assert 3 in chosen
            expected = layer.shared(token)
            for expert in chosen:
                gate, up, down = layer.routed[expert]
                hidden = torch.nn.functional.silu(gate @ token) * (up @ token)
                expected = expected + affinity[expert] / affinity[chosen].sum() * (hidden @ down)
            torch.testing.assert_close(found, expected)
        assert layer.load.tolist()[3] == 5
        layer.balance_()
        assert layer.bias[3] == pytest.approx(8.99)
        torch.testing.assert_close(layer.bias[layer.load == 0], torch.full((8,), 0.01)[layer.load == 0])


@pytest.mark.release
@pytest.mark.parametrize(("step", "low", "high"), [(0.01, 0, 1), (0.0, 2, 16)])
def test_balance_of_experts(step, low, high):
    """Load of the fullest expert over the mean, less 1, in the last 50 of 150 steps on text."""
    model, data = language_model("small", balance_step=step), load(Data(kind="python"), 0)
    task, generator = LanguageModelling(), torch.Generator().manual_seed(0)
    optimiser = torch.optim.AdamW(model.parameters(), lr=3e-3, betas=(0.9, 0.95))
    above = []
    for k in range(150):
        chosen = torch.randint(len(data.train_x), (16,), generator=generator)
        task.loss(model, Samples(torch.from_numpy(data.train_x[chosen]), chosen)).backward()
        for group in optimiser.param_groups:
            group["lr"] = 3e-3 * min(1, (k + 1) / 30)
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimiser.step()
        optimiser.zero_grad()
        with torch.no_grad():
            task.after_step(model)
        loads = [layer.feed_forward.load.float() for layer in model.layers[1:]]
        above.append(max(float(load.max() / load.mean()) - 1 for load in loads))
    assert low < np.mean(above[100:]) < high


def test_text_of_python():
    documents = python_documents()
    assert 1.5e6 < sum(map(len, documents.values())) < 4e6
    assert "email" in documents
    assert not (set(documents["email"].split("\n\n")) & set(documents["asyncio"].split("\n\n")))


def test_windows_of_text():
    train, test = split([bytes(range(250)) * 100, b"x" * 500], context=50)
    assert train.x.shape[1] == test.x.shape[1] == 51
    assert (np.diff(train.x[train.documents == 0]) % 250 == 1).all()
    assert np.bincount(train.documents).tolist() == [8999 // 50 * 2 + 4999 // 50, 499 // 50]
    assert np.bincount(test.documents).tolist() == [999 // 50 * 2]


def test_unreadable_text(tmp_path):
    (tmp_path / "short").write_text("word " * 100)
    for name, reason in (("nothing", "cannot be read"), ("short", "use at least 10,000")):
        with pytest.raises(BadInput, match=reason):
            load(Data(kind="text", file=str(tmp_path / name)), 0)


def test_solutions_of_sums():
    x, answers = draw(500, 5, 0.4, np.random.default_rng(0))
    pairs = [(one.prompt, one.solution) for one in problems_of(torch.from_numpy(x))]
    assert all(is_right(*pair) for pair in pairs)
    assert [int(completion[-2]) for _, completion in pairs] == answers.tolist()
    lengths = {len(completion) for _, completion in pairs}
    assert lengths == {4, 11}
    assert np.mean([len(completion) == 11 for _, completion in pairs]) == pytest.approx(0.4, abs=0.07)


@pytest.mark.parametrize(
    ("completion", "expected"),
    [("<5 9 0 5>5\n", 1.1), ("<>5\n", 1.1), ("<5 9>4\n", 0.1), ("<5 9>5", 0), ("5\n", 0), ("<<>5\n", 0)],
)
def test_reward(completion, expected):
    assert reward("4+1+4-9+5=", completion) == pytest.approx(expected)


def test_completions_end():
    """A completion has zeros after the end of its line."""
    model, prompts = language_model("pocket").eval(), torch.full((9, 3), 65)

    def drawn(model):
        generator = torch.Generator().manual_seed(0)
        return complete(model, prompts, 99, temperature=1.0, generator=generator)

    found = drawn(model)
    assert torch.equal(found, drawn(torch.nn.Sequential(model))), "without a cache it decodes other bytes"
    ends = found == END
    assert ends.any()
    assert not found[ends.cumsum(1).bool() & ~ends].any()


def test_untrained_model_knows_nothing():
    model, data = language_model().eval(), load(Data(kind="python", max_test_samples=20), 0)
    with torch.no_grad():
        test = Samples(torch.from_numpy(data.test_x), torch.from_numpy(data.test_y))
        found = LanguageModelling().evaluate(model, test)
    assert found["bits_per_byte"] == pytest.approx(log(256, 2), abs=1)


SHORT = (
    *("rounds=1", "devices=2", "data.num_samples=200", "data.max_test_samples=8"),
    *("training.warmup_steps=0", "training.local_steps=1", "training.batch_size=4"),
)


@pytest.mark.processes
def test_stages(shell, tmp_path):
    """Each stage starts from the one before; a teacher that solves nothing ends the last one."""
    settings = [part for one in SHORT for part in ("--set", one)]
    file = EXPERIMENTS / "deepseek-r1.toml"
    code, _, stderr = shell("run", file, *settings, "--no-figure", "--out", tmp_path / "run")
    assert code == 2
    assert "task.teacher: solves none of the problems" in stderr
    second = load_experiment(tmp_path / "run/2-reinforcement/experiment.toml")
    assert second.model.start_from == str(tmp_path / "run/1-cold-start")
    assert second.training.learning_rate == 1e-4
    assert not (tmp_path / "run/3-student").exists()


@pytest.mark.processes
def test_figure_of_stages(whole_run, tmp_path):
    """Two runs in turn; a metric that one of them lacks is left out."""
    events = list(read_events(whole_run("training.evaluate_every=2").out))
    accuracies = [
        event.model_copy(update={"metrics": {k: v for k, v in event.metrics.items() if k == "accuracy"}})
        if isinstance(event, Report)
        else event
        for event in events
    ]
    first = history(events)
    draw_stages({"one": first, "two": history(accuracies)}, tmp_path / "both.png")
    draw_stages({"one": first, "two": first}, tmp_path / "same.png")
    both, same = (imread(tmp_path / f"{name}.png") for name in ("both", "same"))
    assert same.shape[1] == 4 * both.shape[1]  # also test loss, balanced accuracy and macro F1


@pytest.mark.parametrize(
    ("stage", "reason"),
    [("", "has stages; choose one by --set stage=NAME: cold-start"), ("studnet", "did you mean 'student'")],
)
def test_choice_of_a_stage(stage, reason):
    with pytest.raises(BadInput, match=reason):
        load_experiment(EXPERIMENTS / "deepseek-r1.toml", [f"stage={stage}"] if stage else [])


@pytest.fixture
def run_long(commands):
    """Return a function that runs experiments for as long as they take, and returns what they print."""

    def run(*arguments):
        command = commands.start("run", *arguments, "--no-figure")
        stdout, stderr = command.communicate(timeout=1800)
        assert command.returncode == 0, stderr
        return stdout

    return run


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.timeout(1800)  # two minutes on an idle machine
def test_text_is_learned_together(run_long, tmp_path):
    """With seeds 1 to 3 the worst device reaches 2.69, 2.61 and 2.49; an isolated one 2.90, 2.88 and 2.74."""
    file = EXPERIMENTS / "deepseek-v3.toml"
    options = "--set=training.evaluate_every=0", "--json"

    def score_alone(device):
        others = [other for other in range(4) if other != device]
        killed = f'--set=fault=[{{kind="kill",devices={others},round=0}}]'
        alone = "--set=aggregation.kind=none", "--set=runtime.restarts=0", killed
        found = json.loads(run_long(file, *options, *alone, "--out", tmp_path / f"alone-{device}"))
        assert (found["rounds"], sorted(found["devices_lost"])) == (summary["rounds"], others)
        return found["score_worst"]

    summary = json.loads(run_long(file, *options, "--out", tmp_path / "run"))
    assert summary["score_worst"] < 2.8
    # The worst isolated device exceeds the limit if any does, so the others need not train after the first.
    assert any(score_alone(device) > summary["score_worst"] + 0.15 for device in (3, 2, 1, 0))
    assert summary["metrics_mean"]["load_above_mean"] < 1


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.timeout(1800)  # four minutes on an idle machine
def test_reasoning_pays(run_long, tmp_path):
    """The recipe of DeepSeek-R1 over a radio that loses packets, on every device.

    With seeds 1 to 3, the worst device reaches 0.42 to 0.59 after the cold start, at least 0.95 after GRPO
    (0.31 to 0.54 if isolated), and at least 0.97 as a student (0.30 to 0.44 without a teacher).
    """

    def run(name, **settings):
        overrides = [part for key, value in settings.items() for part in ("--set", f"{key}={value}")]
        out = tmp_path / name
        run_long(EXPERIMENTS / "deepseek-r1.toml", *overrides, "--out", out)
        return out

    def summary(folder):
        return json.loads((folder / "summary.json").read_text())

    stages = run("gossip")
    cold, trained, student = map(summary, sorted(stages.glob("*-*")))
    assert cold["metrics_mean"]["form"] >= 0.95
    assert cold["score_worst"] < 0.65
    assert cold["packets_lost"] > 1000
    assert trained["score_worst"] >= max(0.8, cold["score_worst"] + 0.35)
    assert trained["metrics_mean"]["length_bytes"] >= 9
    alone = {"aggregation.kind": "none"}
    before = run("isolated-cold", stage="cold-start", **alone)
    isolated = summary(run("isolated", stage="reinforcement", **alone, **{"model.start_from": before}))
    assert isolated["score_worst"] <= trained["score_worst"] - 0.3
    untaught = summary(run("untaught", stage="cold-start", rounds=80, **{"model.size": "pocket"}))
    assert student["score_worst"] >= max(0.85, untaught["score_worst"] + 0.35)
