"""The script of experiments.py."""

import os
from pathlib import Path
from time import sleep

import torch
from parts import Plain, rows, stops_run
from torch.nn.functional import cross_entropy

import hearsay

os.chdir(Path(__file__).parent)  # where the built-in trainer would look for the file that stops it
torch.manual_seed(hearsay.device_seed())
model = Plain()
optimiser = torch.optim.SGD(model.parameters(), lr=0.2, momentum=0.5)
with hearsay.join(model, optimiser) as peer:
    x, y, test_x, test_y = map(torch.tensor, rows(peer.device))
    is_stopped = False
    for epoch in peer.epochs(4):
        for step, batch in enumerate(torch.randint(len(y), (6, 8))):
            is_stopped |= stops_run(6 * epoch + step)
            sleep(0.2 * is_stopped)  # so that the stop has time to arrive; the laws hold in any case
            loss = cross_entropy(model(x[batch]), y[batch])
            optimiser.zero_grad()
            loss.backward()
            optimiser.step()
            peer.step(loss)
        peer.log(test_loss=cross_entropy(model(test_x), test_y).item())
    peer.log(test_loss=cross_entropy(model(test_x), test_y).item())
