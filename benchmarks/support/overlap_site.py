"""One of the three sites of `benchmarks.overlap`. It trains all arms in turn, with steps that sleep."""

import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from time import monotonic, sleep
from typing import Any, NamedTuple
from unittest.mock import patch

import numpy as np
import torch
import torch.distributed as dist
from torch.nn.functional import cross_entropy
from torch.nn.utils import vector_to_parameters

import hearsay
from benchmarks.support.diloco_ranks import torchft_manager
from benchmarks.support.small_transformer import CONTEXT, Transformer
from node.aggregation.aggregator import Outcome
from node.records.outputs import LocalUpdate
from node.rounds.averager import Averager

BATCH_SIZE = 16
LEARNING_RATE = 0.001
OUTER_RATE = 0.7
TEST_SHARE = 0.1
NUM_TEST_WINDOWS = 1000
WARMUP_ROUNDS = 2
TORCHFT = "torchft"
EXPERIMENT = """\
method = "{method}"
seed = {seed}
graph.kind = "complete"
radio.kind = "ideal"
training = {{loop = "script", local_steps = {local_steps}}}
aggregation.overlap_steps = {overlap_steps}
"""
OF_DILOCO = "aggregation.outer_momentum = {outer_momentum}\n"


class Arm(NamedTuple):
    """One run."""

    method: str
    local_steps: int
    overlap_steps: int
    rounds: int
    step_wall_s: float
    seed: int
    outer_momentum: float = 0.7


Results = list[tuple[float, torch.Tensor]]
"""The time at which each exchange has ended, and its model."""


@contextmanager
def with_hearsay(
    arm: Arm, model: Transformer, optimiser: torch.optim.Optimizer, results: Results
) -> Iterator[Callable[[], object]]:
    """Yield what follows a step. A user who stops after an exchange gets its result, so these are kept."""
    usual = Averager.end_round

    def end_round(averager: Averager, round_: int, learned: LocalUpdate) -> Outcome:
        outcome = usual(averager, round_, learned)
        results.append((monotonic(), averager.model.x.clone()))
        return outcome

    text = EXPERIMENT + (OF_DILOCO if arm.method == "diloco" else "")
    Path("run.toml").write_text(text.format(**arm._asdict()))
    with (
        patch.object(Averager, "end_round", end_round),
        hearsay.join(model, optimiser, "run.toml", secret="secret") as peer,  # noqa: S106  # a file
    ):
        yield peer.step


@contextmanager
def with_torchft(
    arm: Arm, model: Transformer, optimiser: torch.optim.Optimizer
) -> Iterator[Callable[[], object]]:
    """Yield what follows a step: nothing. Streaming DiLoCo has one fragment, with the longest delay."""
    from torchft.local_sgd import DiLoCo  # type: ignore[import-not-found]

    outer = torch.optim.SGD(model.parameters(), OUTER_RATE, momentum=arm.outer_momentum, nesterov=True)
    options = {"use_bucketization": True, "fragment_sync_delay": arm.local_steps - 1}
    with (
        torchft_manager(model, os.environ["OWN_ADDRESS"]) as manager,
        DiLoCo(manager, [model], optimiser, outer, arm.local_steps, **options),
    ):
        yield lambda: None


def loss_of(model: Transformer, windows: torch.Tensor) -> torch.Tensor:
    """Return the loss of predicting each next byte [nats]."""
    return cross_entropy(model(windows[:, :-1]).flatten(0, 1), windows[:, 1:].flatten())


def train(arm: Arm, own: torch.Tensor, test: torch.Tensor) -> dict[str, Any]:
    """Return period and idle share, and on the first site the time and the test loss of each exchange."""
    torch.manual_seed(arm.seed)
    model = Transformer()
    torch.manual_seed(1000 * arm.seed + dist.get_rank())
    optimiser = torch.optim.AdamW(model.parameters(), LEARNING_RATE)
    results: Results = []
    is_torchft = arm.method == TORCHFT
    training = (
        with_torchft(arm, model, optimiser) if is_torchft else with_hearsay(arm, model, optimiser, results)
    )
    with training as after_step:
        dist.barrier()
        ends_s = [monotonic()]
        idle_wall_s = 0.0
        for round_ in range(arm.rounds):
            for _ in range(arm.local_steps):
                due_s = monotonic() + arm.step_wall_s
                optimiser.zero_grad()
                loss_of(model, own[torch.randint(len(own), (BATCH_SIZE,))]).backward()  # type: ignore[no-untyped-call]
                sleep(max(0.0, due_s - monotonic()))
                optimiser.step()
                called_s = monotonic()
                after_step()
                idle_wall_s += monotonic() - called_s if round_ >= WARMUP_ROUNDS else 0.0
            ends_s.append(monotonic())
    curve = []
    for end_s, x in results if dist.get_rank() == 0 else ():
        vector_to_parameters(x, model.parameters())
        with torch.no_grad():
            curve.append((end_s - ends_s[0], loss_of(model, test).item()))
    wall_s = ends_s[-1] - ends_s[WARMUP_ROUNDS]
    period_wall_s = wall_s / (arm.rounds - WARMUP_ROUNDS)
    return {"period_wall_s": period_wall_s, "idle_share": idle_wall_s / wall_s, "curve": curve}


def main() -> None:
    """Train the arm of each line of the input on a third of a text, and answer with a line."""
    torch.set_num_threads(1)
    answers = os.fdopen(os.dup(sys.stdout.fileno()), "w", buffering=1)
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    dist.init_process_group("gloo")
    windows = torch.tensor(np.fromfile(sys.argv[1], np.uint8)).long().unfold(0, CONTEXT + 1, 1)
    num_train = round((1 - TEST_SHARE) * len(windows))
    own = windows[:num_train].chunk(dist.get_world_size())[dist.get_rank()]
    test = windows[num_train + CONTEXT :: max(1, (len(windows) - num_train) // NUM_TEST_WINDOWS)]
    for line in sys.stdin:
        result = train(Arm(*json.loads(line)), own, test)
        answers.write(json.dumps(result) + "\n")
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
