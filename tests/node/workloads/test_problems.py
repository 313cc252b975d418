"""Problems as text, their rewards, and the tasks on them with the small DeepSeek."""

import json

import pytest
import torch
from torch import nn

from node.commands.generate import generate
from node.learning.task import Samples
from node.workloads.data.kinds.problems import find_problems, read_problems
from node.workloads.data.split import split
from node.workloads.language.balance import imbalance
from node.workloads.language.decoding import complete
from node.workloads.language.problems import Problem, byte_rows, problems_of
from node.workloads.language.rewards import create_reward
from node.workloads.language.tasks import LanguageModelling
from node.workloads.models.build import build
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data, Model, TaskSection
from protocol.wire.node_calls import GenerationRequest
from tests.support.data import share_of

WORDS = {"red": "赤", "a dog = ?": "пёс", "Straße": "a\nb"}
EXPERIMENT = """\
devices = 2
rounds = 2
data = { kind = "problems", file = "words.jsonl" }
model = { kind = "deepseek", size = "pocket" }
task = { kind = "solutions", max_tokens = 8 }
training = { optimiser = "adamw", learning_rate = 0.01, local_steps = 20, batch_size = 8 }
"""


def read(reader):
    return problems_of(reader.read(torch.arange(len(reader)).numpy(), 0)[0])


def test_texts_stay_as_written(tmp_path):
    file = tmp_path / "a.jsonl"
    lines = '{"question": " 三\u2028=", "answer": 2.50}\r\n\n{"prompt": "b", "answer": 0, "solution": "so 0"}'
    file.write_text(lines, encoding="utf-8-sig")
    found = find_problems(Data(kind="problems", file=str(file)))
    assert read(found.samples) == [(" 三\u2028=", "2.50", "2.50"), ("b", "0", "so 0")]
    assert read(read_problems(["a", ("b", 0)], "data")) == [("a", "", ""), ("b", "0", "0")]


def test_groups_of_a_test_file_are_compared(tmp_path):
    (tmp_path / "a").write_text('{"prompt": "a", "topic": "x"}\n{"prompt": "b", "topic": "y"}')
    (tmp_path / "b").write_text('{"prompt": "c", "topic": "x"}')
    data = Data(kind="problems", file=str(tmp_path / "a"), test_file=str(tmp_path / "b"), group="topic")
    [warning] = split(find_problems(data), data, seed=1, max_samples=0).warnings
    assert "1 of the 1 groups" in warning


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"\n", "is empty"),
        (b'{"prompt": "a"}\n{"prompt"', "line 2: is not valid JSON"),
        (b'{"prompt": "\x81"}', "is not text in UTF-8"),
        (b'[{"prompt": "a"}]', "is not a JSON object"),
        (b'{"text": "a"}', "has no prompt"),
        (b'{"prompt": [{"role": "user"}]}', "give text"),
        (b'{"prompt": "a", "answer": NaN}', "answer is nan"),
        (b'{"prompt": "\\ud83d"}', "surrogate"),
    ],
)
def test_bad_files(tmp_path, content, said):
    (tmp_path / "a").write_bytes(content)
    with pytest.raises(BadInput, match=said):
        find_problems(Data(kind="problems", file=str(tmp_path / "a")))


@pytest.mark.parametrize(
    ("reward", "answer", "right", "wrong"),
    [
        ("exact", "é", "<think>a</think> e\u0301\n", "é a"),
        ("number", "6 * 200\n#### 1200", "It is $1,200.0.", "1200 or 3"),
        ("number", "-3", "5-8 = -3", "5-3"),
        ("number", "1/2", "0.5", "7/2"),
        ("number", "1e-05", "0.00001", "-5"),
        ("number", "0.5", "about .5", "so...5"),
        ("number", "7", "是\N{FULLWIDTH DIGIT SEVEN}", "seven"),
    ],
)
def test_rewards(reward, answer, right, wrong):
    judge, problem = create_reward(TaskSection(reward=reward)), Problem("?", answer, answer)
    assert (judge(problem, right), judge(problem, wrong)) == (1, 0)
    with pytest.raises(BadInput, match=r"task\.reward"):
        judge(Problem("?", "", ""), "")


@pytest.mark.parametrize("answer", ["2,5", "3:30", r"\frac{1}{2}", "2^10", "1/0"])
def test_no_part_of_an_answer_is_taken_for_it(answer):
    with pytest.raises(BadInput, match="use exact"):
        create_reward(TaskSection(reward="number"))(Problem("?", answer, answer), "")


def test_experts_that_did_not_run_keep_their_bias():
    model = build(Model(kind="deepseek", multi_token=True), (9,), 1, seed=1).module
    model(torch.arange(9)[None])
    LanguageModelling().after_step(model)
    assert model.layers[1].feed_forward.bias.any()
    assert not model.second.layer.feed_forward.bias.any()


def test_only_sums_are_judged_as_sums():
    problems = problems_of(byte_rows([b"1+2=<>3\n", b"1+2=3\n", b"red=rot\n"]).long())
    assert [create_reward(TaskSection())(one, one.solution) for one in problems] == [1.1, 1, 1]


def test_own_reward_gets_the_answer_unless_it_is_an_option(tmp_path):
    (tmp_path / "judge.py").write_text("def worth(completion, answer): return int(answer)")
    for options, expected in (({}, 3), ({"answer": 5}, 5)):
        reward = create_reward(TaskSection(reward=f"{tmp_path}/judge.py:worth", options=options))
        assert reward(Problem("?", "3", "so 3"), "") == expected


def test_tokens_beyond_bytes():
    x, task = torch.arange(300, 310).view(2, 5), LanguageModelling()
    model, data = nn.Embedding.from_pretrained(torch.zeros(512, 512)), Samples(x, x[:, 0])
    task.meet(model, share_of(*data, *data))
    assert task.evaluate(model, data) == {"bits_per_token": pytest.approx(9)}
    assert "305 306 307 308\n" in task.sample(model, data, torch.Generator())


def test_balance_loss():
    # Each sequence keeps to one expert, though the batch is balanced: f = (2, 0), P = (0.75, 0.25).
    assert imbalance(torch.tensor([[[0.6, 0.2]] * 2, [[0.1, 0.3]] * 2]), 1) == pytest.approx(1.5)
    x = torch.arange(40).view(2, 20)
    models = [build(Model(kind="deepseek", balance_loss=a), (20,), 1, seed=1).module for a in (0, 0.5)]
    without, with_it = (LanguageModelling().loss(model, Samples(x, x)) for model in models)
    assert (with_it - without).item() == pytest.approx(0.5, abs=0.1)
    (without + with_it).backward()
    assert not torch.allclose(*(model.layers[1].feed_forward.centroids.grad for model in models))


def test_compressed_queries():
    plain, small = (build(Model(kind="deepseek", query_latent=q), (9,), 1, seed=1) for q in (0, 8))
    assert len(plain.x) - len(small.x) == 2 * (64 * 64 - (64 * 8 + 8 + 8 * 64))
    prompts = torch.arange(6).view(2, 3)
    assert torch.equal(complete(small.module, prompts, 5), complete(nn.Sequential(small.module), prompts, 5))


@pytest.fixture
def words(tmp_path):
    lines = [json.dumps({"prompt": prompt, "answer": answer}) for prompt, answer in WORDS.items()]
    (tmp_path / "words.jsonl").write_text("\n".join(lines * 10))
    (tmp_path / "words.toml").write_text(EXPERIMENT)
    return tmp_path / "words.toml"


@pytest.mark.processes
def test_words_are_learned(shell, words, tmp_path, capsys):
    code, stdout, stderr = shell("run", words, "--json", "--no-figure", "--out", tmp_path / "run")
    assert code == 0, stderr
    assert json.loads(stdout)["score_worst"] == 1
    usual = {"device": 0, "temperature": None, "max_bytes": 200, "seed": 1}
    generate(GenerationRequest(run_dir=str(tmp_path / "run"), prompt="a dog = ?", **usual))
    assert capsys.readouterr().out == "пёс\n"


@pytest.mark.processes
def test_grpo_without_a_signal_says_so(shell, words, tmp_path):
    (tmp_path / "own.py").write_text(
        f"import hearsay\ndef pairs(): return hearsay.Dataset({[*WORDS.items()]} * 9)"
    )
    settings = ("data.kind=own:pairs", "task.kind=grpo", "training.local_steps=1")
    code, stdout, stderr = shell(
        "run", words, *(f"--set={one}" for one in settings), "--no-figure", "--out", tmp_path / "run"
    )
    assert code == 0, stderr
    assert "nothing to learn" in " ".join((stdout + stderr).split())
