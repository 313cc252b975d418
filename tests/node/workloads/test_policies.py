"""Sampling and losses with their shortcuts, against plain passes of one sequence at a time."""

from copy import deepcopy
from itertools import cycle
from math import log

import pytest
import torch

from node.commands.generate import generate
from node.learning.task import Samples
from node.workloads.data.kinds.built_in import find_built_in
from node.workloads.language.grpo import GroupRelativePolicy
from node.workloads.language.problems import Problem, byte_rows, pack, problems_of, samples_like
from node.workloads.language.solutions import Distillation, Solutions, policy_of
from node.workloads.language.tasks import LanguageModelling
from node.workloads.language.token_policy import TokenPolicy
from node.workloads.models.build import build
from node.workloads.pretrained.network import causal_model
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data, Model, TaskSection
from protocol.wire.node_calls import GenerationRequest
from tests.support.data import share_of
from tests.support.preloaded import TRANSFORMERS
from tests.support.pretrained import tiny, tiny_llama

PROBLEMS = [Problem("a?", "b", "b"), Problem("三加四", "7", "it is 7"), Problem("why so", "é", "é")]
TEXTS = Samples(pack(PROBLEMS), torch.zeros(3))
LINES = Samples(byte_rows([b"a=b\n", b"c=def\n"]).long(), torch.zeros(2))


@pytest.fixture(scope="module")
def llama(tmp_path_factory):
    """Return a model with adapters, whose completions end at unlike lengths."""
    torch.manual_seed(0)
    folder = tiny_llama(tmp_path_factory.mktemp("llama"), max_position_embeddings=32)
    model = causal_model(Model(kind="pretrained", name=str(folder), train="lora"))
    model.generation_config.eos_token_id = list(range(200, 259))
    return model


@pytest.fixture(params=["tokens", "bytes", "lines"])
def case(request):
    if request.param == "tokens":
        return deepcopy(request.getfixturevalue("llama")), TEXTS
    model = build(Model(kind="deepseek", size="pocket"), (9,), 1, seed=1).module
    return model, TEXTS if request.param == "bytes" else LINES


def plain(model, prompt, completion):
    """Return the log-probability of each token of a completion."""
    outputs = model(torch.tensor([prompt + completion]))
    logits = getattr(outputs, "logits", outputs)[0, len(prompt) - 1 : -1]
    return logits.log_softmax(-1)[range(len(completion)), list(completion)]


def trained(model):
    return [p for p in model.parameters() if p.requires_grad]


def assert_same_loss(model, *losses):
    found = [(loss, *torch.autograd.grad(loss, trained(model))) for loss in losses]
    torch.testing.assert_close(*found, atol=1e-4, rtol=1e-3)


def seeded():
    return torch.Generator().manual_seed(2)


def test_completions_are_those_of_transformers(llama):
    policy = TokenPolicy(llama, 8)
    prompts = [policy.prompt_tokens(text) for text in ("a", "三加四", "a", "why so", "no", "12345")]
    found = policy.complete(prompts)
    assert len(set(map(len, found))) > 1
    for prompt, completion in zip(prompts, found, strict=True):
        whole = llama.generate(torch.tensor([prompt]), max_new_tokens=8, do_sample=False)
        assert tuple(whole[0].tolist()) == prompt + completion


@pytest.mark.parametrize("kind", ["mamba", "rwkv"])
def test_recurrent_models_agree_with_plain_passes(tmp_path, kind):
    """The cache of Mamba is a state; RWKV has no cache of transformers, and ignores the attention mask."""
    model = causal_model(Model(kind="pretrained", name=str(tiny(tmp_path, kind, "CausalLM")), train="all"))
    policy, prompts = TokenPolicy(model, 3), [(5, 6, 7, 8, 9), (5, 6, 7, 8, 9), (20, 21), (30,)]
    pairs = list(zip(prompts, [(40, 41, 42), (43, 44), (45, 46, 47), (50,)], strict=True))
    found, counts = policy.log_probabilities(pairs)
    assert_same_loss(model, found[counts].mean(), torch.cat([plain(model, *one) for one in pairs]).mean())
    for prompt, completion in zip(prompts, policy.complete(prompts), strict=True):
        logits = model(torch.tensor([prompt + completion])).logits[0, len(prompt) - 1 : -1]
        assert tuple(logits.argmax(1).tolist()) == completion


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
def test_rewards_and_samples_get_lines_as_their_text(monkeypatch, encoding):
    x, judged = byte_rows(["à=voilà\n".encode(encoding)]).long(), []
    written = torch.tensor([list("voilà\n".encode(encoding))])
    monkeypatch.setattr("node.workloads.language.byte_policy.complete", lambda *_, **__: written)
    monkeypatch.setattr(
        "node.workloads.language.solutions.create_reward", lambda _: lambda *seen: judged.append(seen) or 1
    )
    task, model, data = Solutions(TaskSection()), torch.nn.Linear(1, 1), Samples(x, torch.zeros(1))
    assert task.evaluate(model, data)["length_bytes"] == written.shape[1]
    assert judged == [(Problem("à=", "voilà", "voilà\n"), "voilà\n")]
    assert task.sample(model, data, seeded()).startswith("à=voilà ")
    assert torch.equal(samples_like(x, problems_of(x)), x)


def test_a_sample_keeps_characters_whole(monkeypatch):
    text = "é\N{NO-BREAK SPACE}a\N{IDEOGRAPHIC SPACE}👩\N{ZERO WIDTH JOINER}🔬 ü"
    x = torch.tensor([list(text.encode()[1:])])  # the window begins within é, and the prompt ends within ü
    monkeypatch.setattr("node.workloads.language.tasks.decode", lambda *_, **__: iter(x[:, -1:].T))
    shown = LanguageModelling().sample(None, Samples(x, x), seeded())
    assert shown == f"Test text:\n{text[1:-1]}\n\nContinued by the model:\nü\n"


@pytest.mark.parametrize(("encoding", "num_warnings"), [("utf-8", 0), ("latin-1", 1), ("utf-16", 1)])
def test_text_that_is_not_utf8_gets_a_warning(tmp_path, encoding, num_warnings):
    (file := tmp_path / "book.txt").write_bytes(("grün\n" * 3000 + "ü").encode(encoding)[:-1])
    warnings = find_built_in(Data(kind="text", file=str(file)), 0).warnings
    assert ["line 1 is not UTF-8" in line for line in warnings] == [True] * num_warnings


def test_branches_of_a_group_keep_their_own_past(llama, monkeypatch):
    steps, seen = iter(torch.tensor([[5, 6, 5], [7, 7, 8], [9, 9, 9]])), []
    monkeypatch.setattr(
        "node.workloads.language.token_policy.choose", lambda logits, *_: seen.append(logits) or next(steps)
    )
    assert TokenPolicy(llama, 3).complete([(4,)] * 3) == [(5, 7, 9), (6, 7, 9), (5, 8, 9)]
    torch.testing.assert_close(seen[-1], llama(torch.tensor([[4, 5, 7], [4, 6, 7], [4, 5, 8]])).logits[:, -1])


def test_chat_template(llama):
    for chats, expected in ((True, "<|start|>u:é<|end|><|start|>a:"), (False, "é")):
        policy = policy_of(llama, TEXTS.x, TaskSection(chat_template=chats))
        assert llama.tokenizer.decode(list(policy.prompt_tokens("é"))) == expected


def test_only_solutions_count(case):
    model, data = case
    policy = policy_of(model, data.x, TaskSection())
    pairs = [
        (policy.prompt_tokens(p.prompt), policy.solution_tokens(p.solution)) for p in problems_of(data.x)
    ]
    expected = -torch.cat([plain(model, *pair) for pair in pairs]).mean()
    assert_same_loss(model, Solutions(TaskSection()).loss(model, data), expected)


@torch.no_grad()
def disturb_(model):
    for p in trained(model):
        p += 0.02 * torch.randn(p.shape, generator=seeded())


@pytest.mark.parametrize(
    ("mean_over", "beta", "per_pass"),
    [("tokens", 0, 2048), ("completions", 0, 50), ("completions", 0.5, 2048)],
)
def test_objective_by_hand(case, monkeypatch, mean_over, beta, per_pass):
    """In the second step of a later round, after a resume; one group has equal rewards."""
    (model, data), rewards = case, [0.0, 1.0, 2.0, 1.0, 1.0, 1.0, 4.0, 0.0, 2.0]
    advantages, endless = [-1, 0, 1, 0, 0, 0, 1, -1, 0], cycle(rewards)
    monkeypatch.setattr("node.workloads.language.token_policy.TOKENS_PER_PASS", per_pass)
    monkeypatch.setattr("node.workloads.language.solutions.create_reward", lambda _: lambda *_: next(endless))
    settings = TaskSection(prompts=3, completions=3, max_tokens=4, mean_over=mean_over, kl_penalty=beta)
    earlier, task, reference = GroupRelativePolicy(settings), GroupRelativePolicy(settings), deepcopy(model)
    next(earlier.batches(model, data, seeded()))
    task.load_state_dict(earlier.state_dict())
    disturb_(model)
    old, batch = deepcopy(model), next(task.batches(model, data, seeded()))
    assert len(batch.y) == (9 if beta or data is LINES else 6)
    pairs, _ = task._draw(batch.x.policy, data.x, seeded())
    task.loss(model, batch)
    disturb_(model)
    gains = []
    for pair, a in zip(pairs, advantages, strict=True):
        now = plain(model, *pair)
        rho, q = (now - plain(old, *pair)).exp(), (plain(reference, *pair) - now).exp()
        gains.append(torch.minimum(rho * a, rho.clamp(0.8, 1.2) * a) - beta * (q - q.log() - 1))
        if data is LINES:  # where a zero is padding, even if the model drew it
            gains[-1] = gains[-1][torch.tensor(pair[1]) != 0]
    expected = torch.cat(gains if mean_over == "tokens" else [one.mean()[None] for one in gains]).mean()
    assert_same_loss(model, task.loss(model, batch), -expected)
    assert task.evaluate(model, data)["equal_rewards"] == 1 / 3


def test_teacher_passes_right_solutions_as_text(llama, monkeypatch):
    judged = {}

    def reward(problem, completion):
        judged[problem.prompt] = completion
        return problem.answer == "7"

    monkeypatch.setattr("node.workloads.language.solutions.create_reward", lambda _: reward)
    taught = Distillation(TaskSection(), lambda: (llama, TaskSection())).prepare(TEXTS, seeded())
    assert problems_of(taught.x) == [("三加四", "7", judged["三加四"])]


def test_text_is_tokenised(llama):
    x = torch.tensor([list("é text".encode()[1:])])
    with torch.no_grad():
        nats = -plain(llama, (2,), tuple(llama.tokenizer.encode(" text"))).sum().item()
        found = LanguageModelling().evaluate(llama, Samples(x, x))
    assert found == {"bits_per_byte": pytest.approx(nats / 5 / log(2), rel=1e-4)}


@pytest.mark.parametrize(
    ("problem", "said"), [(Problem("a" * 30, "b", "b"), "at most 32"), (Problem("a", "", ""), "no answer")]
)
def test_problems_are_checked_before_a_run(llama, problem, said):
    share = share_of(pack([*PROBLEMS, problem]), torch.zeros(4), *TEXTS)
    with pytest.raises(BadInput, match=said):
        Solutions(TaskSection(kind="solutions")).meet(llama, share)


STAGES = """\
devices = 2
rounds = 2
data = { kind = "problems", file = "words.jsonl" }
training = { optimiser = "adamw", learning_rate = 0.01, local_steps = 25, batch_size = 4 }
task.max_tokens = 8
[[stage]]
name = "cold-start"
model = { kind = "pretrained", name = "FOLDER", train = "all" }
task.kind = "solutions"
[[stage]]
name = "reinforcement"
model = { kind = "pretrained", name = "FOLDER", train = "all" }
task = { kind = "grpo", kl_penalty = 0.04 }
training = { learning_rate = 1e-4, local_steps = 1 }
[[stage]]
name = "student"
model.kind = "deepseek"
task = { kind = "distillation", teacher = "reinforcement" }
"""


@pytest.mark.release
@pytest.mark.processes
def test_stages_from_tokens_to_bytes(commands, tmp_path, capsys):
    lines = '{"prompt": "red", "answer": "赤"}\n{"prompt": "a dog", "answer": "пёс"}\n'
    (tmp_path / "words.jsonl").write_text(lines * 20, encoding="utf-8")
    (tmp_path / "r1.toml").write_text(STAGES.replace("FOLDER", str(tiny_llama(tmp_path / "llama"))))
    done = commands.run("run", "r1.toml", "--no-figure", "--out", "run", cwd=tmp_path, preload=TRANSFORMERS)
    assert done.returncode == 0, done.stderr
    usual = {"prompt": "a dog", "device": 0, "temperature": None, "seed": 1}
    for stage, max_bytes in (("2-reinforcement", 200), ("2-reinforcement", 5), ("3-student", 200)):
        generate(GenerationRequest(run_dir=str(tmp_path / "run" / stage), max_bytes=max_bytes, **usual))
    assert capsys.readouterr().out.splitlines() == ["пёс", "пё", "пёс"]
