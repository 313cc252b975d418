"""A loop over `peer.epochs`, whose result depends on each kind of object that an epoch stores."""

import os
import random
import time

import numpy as np
import torch

import hearsay

torch.manual_seed(0)
x = torch.linspace(0, 200, 180).sin().reshape(3, 15, 4)
y = (x[..., 0] > x[..., 2]).long()
model = torch.nn.Sequential(torch.nn.BatchNorm1d(4), torch.nn.Linear(4, 2))
optimiser = torch.optim.SGD(model.parameters(), lr=0.2, momentum=0.9)
scheduler = torch.optim.lr_scheduler.StepLR(optimiser, 3, 0.5)

with hearsay.join(model, optimiser) as peer:
    random.seed(peer.device)
    np.random.seed(peer.device)
    rng = np.random.default_rng(peer.device)
    order = torch.Generator().manual_seed(peer.device)
    drift = torch.zeros(4)
    counts = {"steps": 0}
    losses = []
    for epoch in peer.epochs(4, scheduler, rng, order, drift, counts, losses):
        print("epoch", epoch, flush=True)
        model.train()
        for rows in torch.randperm(15, generator=order).split(5):  # an epoch ends within a round
            if os.getenv("WAIT_AT_STEP") == str(counts["steps"]):
                print("waiting", flush=True)
                time.sleep(3)  # for Ctrl-C
            drift += 0.1 * torch.randn(4)
            scale = 0.5 + (rng.random() + np.random.rand() + random.random()) / 3
            scores = model(scale * x[peer.device, rows] + drift.exp() * x[2, rows] / 10)
            loss = torch.nn.functional.cross_entropy(scores, y[peer.device, rows])
            optimiser.zero_grad()
            loss.backward()
            optimiser.step()
            peer.step(loss)
            counts["steps"] += 1
            losses.append(loss.item())
        scheduler.step()
        accuracy = (model.eval()(x[2]).argmax(1) == y[2]).float().mean()
        peer.log(accuracy=accuracy, num_steps=counts["steps"], mean_loss=np.mean(losses))
