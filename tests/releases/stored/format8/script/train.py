"""A training script without checkpoints of its own, which skips the finished rounds."""

import torch

import hearsay

torch.manual_seed(0)
x = torch.linspace(0, 200, 192).sin().reshape(3, 16, 4)
y = (x[..., 0] > x[..., 2]).long()
model = torch.nn.Linear(4, 2)
optimiser = torch.optim.SGD(model.parameters(), lr=0.2)

with hearsay.join(model, optimiser) as peer:
    for _ in range(2 * peer.round, 8):
        loss = torch.nn.functional.cross_entropy(model(x[peer.device]), y[peer.device])
        optimiser.zero_grad()
        loss.backward()
        optimiser.step()
        peer.step(loss)
    peer.log(accuracy=(model(x[2]).argmax(1) == y[2]).float().mean())
