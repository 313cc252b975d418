"""Text by trained language models: `hearsay generate`, and the sample at the end of a run."""

import pytest
import torch
from torch import nn

from node.learning.task import Samples
from node.workloads.language.decoding import as_text, decode
from node.workloads.language.deepseek import DeepSeek, Size
from node.workloads.language.tasks import SAMPLE_BYTES, LanguageModelling
from node.workloads.models.build import build
from protocol.experiment.sections.learning import Model
from tests.support.runs import RUN_WALL_S, SMALL

SUMS = """\
devices = 2
rounds = 1
[data]
kind = "sums"
num_samples = 100
[model]
kind = "deepseek"
size = "pocket"
[task]
kind = "solutions"
[training]
local_steps = 40  # enough for the form of a solution
optimiser = "adamw"
learning_rate = 0.01
"""


@pytest.fixture(scope="module", autouse=True)
def single_thread():
    """For single bytes, more threads are far slower on a busy machine."""
    before = torch.get_num_threads()
    torch.set_num_threads(1)
    yield
    torch.set_num_threads(before)


class Uncached(nn.Module):
    """A language model whose type does not promise a cache."""

    def __init__(self, model):
        super().__init__()
        self.model = model

    def forward(self, tokens):
        return self.model(tokens)


def test_long_text_has_a_limited_context():
    """With one layer, a cache that forgets gives the same bytes as the last ones of the text alone."""
    torch.manual_seed(1)
    size = Size(16, 1, 2, head=8, rope=4, latent=8, hidden=16, experts=0, active=0, expert_hidden=0)
    model, prompt = DeepSeek(size), torch.randint(256, (3, 12))
    one, other = (torch.stack(list(decode(each, prompt, 20, context=9))) for each in (model, Uncached(model)))
    assert torch.equal(one, other)
    assert not torch.equal(one, torch.stack(list(decode(model, prompt, 20))))


def test_text_has_no_control_characters():
    assert (
        "".join(as_text(torch.tensor([[byte] for byte in "é\n\x1b[2J".encode()])))
        == "é\n\N{REPLACEMENT CHARACTER}[2J"
    )


def test_sample_of_text():
    model = build(Model(kind="deepseek", size="pocket"), (17,), 1, seed=1).module
    x = torch.tensor(
        [
            list(
                b"nothing to see...",
            ),
            list(b"It is a long text"),
        ]
    )
    text = LanguageModelling().sample(model, Samples(x, x[:, 0]), torch.Generator().manual_seed(1))
    before, after = text.split("\n\nContinued by the model:\n")
    assert before == "Test text:\nIt is a long tex"
    assert SAMPLE_BYTES / 4 < len(after) <= SAMPLE_BYTES + 1


@pytest.fixture(scope="module")
def trained(shell, once):
    """Return the folder of a run that solves problems, and what the run printed."""

    def build(folder):
        (folder / "sums.toml").write_text(SUMS)
        code, stdout, stderr = shell("run", folder / "sums.toml", "--no-figure", "--out", folder / "run")
        assert code == 0, stderr
        return stdout

    folder, stdout = once(build)
    return folder / "run", stdout


@pytest.mark.processes
def test_run_ends_with_solved_problems(trained):
    run, stdout = trained
    sample = (run / "sample.txt").read_text()
    assert stdout.endswith(f"┘\n{sample}\nrun folder: {run}\n")
    assert len(sample.splitlines()) == 3
    for line in sample.splitlines():
        assert line[9] == "="
        assert line.split()[-1] in ("right", "wrong")


@pytest.mark.processes
def test_prompts_line_by_line(trained, commands):
    """The first problem of the sample has the same solution again; a prompt that is too long ends nothing."""
    run, _ = trained
    first = (run / "sample.txt").read_text().splitlines()[0]
    command = commands.start("generate", run, "--interactive")
    command.stdin.write(f"{'1' * 99}\n\n{first[:10]}\n")
    stdout, stderr = command.communicate(RUN_WALL_S)
    assert command.returncode == 0, stderr
    assert stdout == f"{first[10:].rsplit(maxsplit=1)[0].rstrip()}\n"
    assert stderr == ("hearsay: the prompt has 99 bytes, more than the 21 of a training sample; shorten it\n")


@pytest.mark.processes
def test_prompts_without_an_answer(trained, shell, tmp_path):
    run, _ = trained
    for name, text in (("small", SMALL), ("started", SUMS)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "experiment.toml").write_text(text)
    (tmp_path / "small" / "device-0.safetensors").touch()
    for arguments, reason in {
        (run, ""): "PROMPT: expected some text, or --interactive",
        (run, "1+1=", "--device", 2): f"device 2: {run} has the devices 0 to 1",
        (run, "1+1=", "--temperature", "nan"): "--temperature nan: expected 0, or 0.01 to 100",
        (tmp_path / "small", "1+1="): "its model is mlp; name a run of a language model",
        (tmp_path / "started", "1+1="): "in progress or has failed, and then hearsay resume may continue it",
    }.items():
        code, stdout, stderr = shell("generate", *arguments)
        assert (code, stdout) == (2, "")
        assert stderr.startswith("hearsay: ")
        assert stderr.endswith(f"{reason}\n")
        assert stderr.count("\n") == 1
