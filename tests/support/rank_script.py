"""A user's script for three ranks: it joins a run for each experiment file, or that of `hearsay launch`.

Each rank draws weights of its own, rank 1 pauses for longer than `runtime.liveness_wall_s`, and the loops
differ in length. With files, the first run begins before the default group exists, and the others after.
"""

import json
import os
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist

import hearsay

STEPS = (3, 8, 6)
PAUSE_WALL_S = 3.0


def steps_of(name):
    """Return the steps of each rank; in a tree they are equal, or timing decides which frames are dropped."""
    return (5, 5, 5) if "diloco" in name else STEPS


def train(file, *, pauses):
    torch.manual_seed(int(os.environ["RANK"]) if file else os.getpid())
    model = torch.nn.Linear(40, 10)  # too large for an envelope
    optimiser = torch.optim.SGD(model.parameters(), lr=0.1)
    with hearsay.join(model, optimiser, file, score="distance", higher_is_better=False) as peer:
        first = model.weight.tolist()
        if file and not dist.is_initialized():
            dist.init_process_group("gloo")
        for step in range(steps_of(file or "")[peer.device]):
            optimiser.zero_grad()
            loss = (model.weight - peer.device).square().sum() + model.bias.square().sum()
            loss.backward()
            optimiser.step()
            peer.step(loss)
            if pauses and (peer.device, step) == (1, 1):
                time.sleep(PAUSE_WALL_S)
        if "calls" in (file or ""):
            assert peer.mean(peer.device) == 1
            peer.average(exact=True)
        peer.log(distance=(model.weight - 1).abs().mean())
    name = f"{Path(file).stem if file else 'launch'}-{peer.device}.json"
    Path(name).write_text(json.dumps({"first": first, "last": model.weight.tolist()}))


if __name__ == "__main__":
    for file in sys.argv[1:] or [None]:
        train(file, pauses=file in (None, "gloo.toml"))
    if dist.is_initialized():
        dist.all_reduce(total := torch.ones(1))
        assert total.item() == len(STEPS)
        dist.destroy_process_group()
