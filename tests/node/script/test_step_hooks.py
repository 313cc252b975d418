"""Other threads of a script may step their own optimisers at any time."""

from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import pytest
import torch
from torch import nn
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from hearsay import join
from node.script.step_hooks import AFTER_STEP, BEFORE_STEP
from tests.support.rehearsal import rehearse, scripted


def script(_):
    model = nn.Linear(3, 1)
    optimiser = torch.optim.SGD(model.parameters(), lr=0.1)
    with join(model, optimiser) as peer:
        for _ in range(8):
            optimiser.zero_grad()
            model(torch.randn(3)).sum().backward()
            optimiser.step()
            peer.step()


@pytest.mark.parametrize("register", [register_optimizer_step_pre_hook, register_optimizer_step_post_hook])
def test_a_whole_run_passes_while_another_thread_is_within_a_step(register):
    unrelated = torch.optim.SGD([nn.Parameter(torch.zeros(1))])
    barrier = Barrier(2, timeout=60)
    hooks = (BEFORE_STEP.hooks, AFTER_STEP.hooks)

    def pause(optimiser, *_):
        if optimiser is unrelated:
            barrier.wait()
            barrier.wait()

    # Python notices a changed OrderedDict only if a further entry follows.
    with register(pause), register(lambda *_: None), ThreadPoolExecutor(1) as pool:
        step = pool.submit(unrelated.step)
        barrier.wait()
        done = rehearse(scripted(aggregation={"kind": "server", "participation": 0.5}), script=script)
        barrier.wait()
        step.result()
    assert {report.local_steps for reports in done.reports.values() for report in reports} == {0, 2}
    assert hooks == (BEFORE_STEP.hooks, AFTER_STEP.hooks)
