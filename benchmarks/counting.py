"""What counting operations costs a script: `python -m benchmarks.counting`.

A small MLP takes steps of plain SGD, without any exchange. The value is the CPU time of all steps with their
accounting, over that of as many steps without the observer. Both are from one loop, so the load of the
machine matters little.
"""

import argparse
from statistics import fmean
from time import thread_time

import torch
from torch import nn

from benchmarks.support.goals import Goal, judge
from node.script.costs import StepCosts
from protocol.experiment.experiment import Experiment

LIMIT_PERCENT = 2
BATCH_SIZE = 32
LOCAL_STEPS = 5


def overhead_percent(num_steps: int) -> float:
    """Return by how much counting lengthens a run of so many steps."""
    torch.set_num_threads(1)
    model = nn.Sequential(nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, 10))
    optimiser = torch.optim.SGD(model.parameters(), lr=0.01)
    x, y = torch.randn(BATCH_SIZE, 64), torch.randint(10, (BATCH_SIZE,))
    costs = StepCosts(Experiment.model_validate({"training": {"loop": "script"}}), model)
    plain_s, total_s = [], 0.0
    for step in range(num_steps):
        is_observed = torch._C._dispatch_has_kernel_for_dispatch_key("aten::mm", "BackendSelect")
        began_s = thread_time()
        optimiser.zero_grad()
        nn.functional.cross_entropy(model(x), y).backward()  # type: ignore[no-untyped-call]
        optimiser.step()
        step_s = thread_time() - began_s
        if not is_observed:
            plain_s.append(step_s)
        before_s, began_s = thread_time(), thread_time()  # reading this clock takes longer than accounting
        costs.step(BATCH_SIZE)
        if (step + 1) % LOCAL_STEPS == 0:
            costs.end_round()
            costs.listen()
        total_s += step_s + (thread_time() - began_s) - (began_s - before_s)
    costs.stop()
    print(f"a step takes {1e6 * fmean(plain_s):.0f} us; {num_steps - len(plain_s)} steps were counted")
    return 100 * (total_s / (num_steps * fmean(plain_s)) - 1)


def main() -> None:
    """Measure the overhead; exit with 1 if it misses its goal."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--steps", type=int, default=50_000, help="length of the run")
    judge([Goal("counting, % of the steps", overhead_percent(parser.parse_args().steps), LIMIT_PERCENT)])


if __name__ == "__main__":
    main()
