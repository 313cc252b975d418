"""Training of language models against a plain PyTorch loop: `python -m benchmarks.language`."""

import argparse
import json
from collections.abc import Callable
from itertools import islice
from statistics import median
from time import perf_counter

import torch
from torch.nn.functional import cross_entropy

from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import environment
from node.learning.source import Share
from node.learning.training import Trainer
from node.workloads.data.datasets import open_all
from node.workloads.language.grpo import GroupRelativePolicy
from node.workloads.language.tasks import LanguageModelling
from node.workloads.models.build import build
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data, Model, TaskSection, Training

STEPS = 10
TRAINING = Training(optimiser="adamw", learning_rate=0.003, batch_size=16)


def main() -> None:
    """Measure and print the results, or with --json print one object."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.language", description=__doc__)
    parser.add_argument("--repeats", type=int, default=9, help="interleaved repeats (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    args = parser.parse_args()
    torch.set_num_threads(1)
    ours, plain = trainer_on_text(), plain_loop()
    pairs = [(wall_s(ours), wall_s(plain)) for _ in range(args.repeats)]
    draws, steps = policy()
    rounds = [(wall_s(draws), wall_s(steps)) for _ in range(args.repeats)]
    result = {
        "bytes_per_s": 16 * 128 * STEPS / median(a for a, _ in pairs),
        "speed_over_plain_loop": median(b / a for a, b in pairs),
        "grpo_round_over_its_steps": median((a + b) / b for a, b in rounds),
    }
    if args.json:
        print(json.dumps({"environment": environment()} | result))
    else:
        print(environment())
        print(f"small: {result['bytes_per_s']:,.0f} bytes/s on one core")
    goals = [
        Goal("speed over that of a plain loop", result["speed_over_plain_loop"], 0.9, at_least=True),
        Goal("round of GRPO over its two steps", result["grpo_round_over_its_steps"], 2.5),
    ]
    judge(goals, as_json=args.json)


def wall_s(work: Callable[[], object]) -> float:
    """Return the duration of a call."""
    began_s = perf_counter()
    work()
    return perf_counter() - began_s


def share(data: Data) -> Share:
    """Return a whole data set."""
    alone = Experiment().model_copy(update={"data": data, "devices": 1, "model": Model(kind="deepseek")})
    [opened], schema = open_all(alone, "auto")
    return opened.share(schema)


def trainer_on_text() -> Callable[[], object]:
    """Return the local steps of a device."""
    mine = share(Data(kind="python"))
    model = build(Model(kind="deepseek", size="small"), (129,), 256, seed=1)
    trainer = Trainer(model, mine, TRAINING, LanguageModelling(), seed=1, device=0)
    return lambda: trainer.local_sgd(STEPS)


def plain_loop() -> Callable[[], object]:
    """Return as many steps of a usual loop, with the same model, on a batch that is there."""
    model = build(Model(kind="deepseek", size="small"), (129,), 256, seed=1).module
    optimiser = torch.optim.AdamW(model.parameters(), lr=0.003)
    batch = share(Data(kind="python")).train.batch(torch.arange(16)).x

    def steps() -> None:
        for _ in range(STEPS):
            loss = cross_entropy(model(batch[:, :-1]).flatten(0, 1), batch[:, 1:].flatten())
            optimiser.zero_grad()
            loss.backward()  # type: ignore[no-untyped-call]
            optimiser.step()

    return steps


def policy() -> tuple[Callable[[], object], Callable[[], object]]:
    """Return the drawing of completions of 8 prompts, and two steps with them."""
    mine = share(Data(kind="sums"))
    model = build(Model(kind="deepseek"), (21,), 10, seed=1).module
    task, generator = GroupRelativePolicy(TaskSection(kind="grpo")), torch.Generator().manual_seed(1)
    optimiser = torch.optim.AdamW(model.parameters(), lr=1e-5)
    samples = mine.train.whole()
    batch = next(task.batches(model, samples, generator))

    def steps() -> None:
        for _ in range(2):
            optimiser.zero_grad()
            task.loss(model, batch).backward()  # type: ignore[no-untyped-call]
            optimiser.step()

    return lambda: list(islice(task.batches(model, samples, generator), 1)), steps


if __name__ == "__main__":
    main()
