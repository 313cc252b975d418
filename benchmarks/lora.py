"""Local steps with LoRA on SmolLM2 against a plain loop of peft: `python -m benchmarks.lora`."""

import argparse
from collections.abc import Callable
from statistics import median
from time import process_time

import torch

from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import environment
from node.learning.source import InMemory, Share
from node.learning.training import Trainer
from node.workloads.language.tasks import LanguageModelling
from node.workloads.pretrained.build import build_pretrained
from node.workloads.pretrained.library import library
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data, Model, TaskSection, Training

MODEL = Model(kind="pretrained", name="HuggingFaceTB/SmolLM2-135M-Instruct")
TRAINING = Training(optimiser="adamw", learning_rate=0.001, batch_size=4)
TEXT = (
    "Each device trains on its own samples, then sends what it has learned to its neighbours over a radio "
    "that loses some of the packets. No server sees the data."
)


def main() -> None:
    """Measure processor time in turns, and print the ratio."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.lora", description=__doc__)
    parser.add_argument("--repeats", type=int, default=9, help="interleaved repeats (default: %(default)s)")
    repeats = parser.parse_args().repeats
    torch.set_num_threads(1)
    ours, plain = local_step(), plain_step()
    _, *pairs = [(cpu_s(ours), cpu_s(plain)) for _ in range(1 + repeats)]
    print(environment())
    print(f"a step takes {median(a for a, _ in pairs):.2f} s")
    judge([Goal("speed over that of a plain loop", median(b / a for a, b in pairs), 0.9, at_least=True)])


def cpu_s(work: Callable[[], object]) -> float:
    """Return the processor time of a call."""
    began_s = process_time()
    work()
    return process_time() - began_s


def local_step() -> Callable[[], object]:
    """Return a step of a device, which begins with raw text."""
    experiment = Experiment(data=Data(kind="python"), model=MODEL, task=TaskSection(kind="language"))
    texts = InMemory(
        torch.tensor([list(TEXT.encode())] * TRAINING.batch_size), torch.zeros(TRAINING.batch_size)
    )
    model, share = build_pretrained(experiment, None), Share(texts, texts, weight=1.0)
    trainer = Trainer(model, share, TRAINING, LanguageModelling(), seed=1, device=0)
    return lambda: trainer.local_sgd(1)


def plain_step() -> Callable[[], object]:
    """Return a step of a usual loop, on tokens that are there."""
    with library(MODEL) as (transformers, folder):
        from peft import LoraConfig, get_peft_model

        base = transformers.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
        tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
    model = get_peft_model(base, LoraConfig(r=8, lora_alpha=16, task_type="CAUSAL_LM")).train()
    tokens = tokenizer([TEXT] * TRAINING.batch_size, return_tensors="pt").input_ids
    optimiser = torch.optim.AdamW([p for p in model.parameters() if p.requires_grad], lr=0.001)

    def step() -> None:
        optimiser.zero_grad()
        model(input_ids=tokens, labels=tokens).loss.backward()
        optimiser.step()

    return step


if __name__ == "__main__":
    main()
