"""A training script that saves a checkpoint halfway, and continues from it if there is one."""

from pathlib import Path

import torch

import hearsay

torch.manual_seed(0)
x = torch.linspace(0, 200, 192).sin().reshape(3, 16, 4)
y = (x[..., 0] > x[..., 2]).long()
model = torch.nn.Linear(4, 2)
optimiser = torch.optim.SGD(model.parameters(), lr=0.2)

with hearsay.join(model, optimiser) as peer:
    file, first = Path(f"checkpoint-{peer.device}.pt"), 0
    if file.exists():
        saved, first = torch.load(file, weights_only=True), 4
        model.load_state_dict(saved["model"])
        peer.load_state_dict(saved["peer"])
    for step in range(first, 8):
        loss = torch.nn.functional.cross_entropy(model(x[peer.device]), y[peer.device])
        optimiser.zero_grad()
        loss.backward()
        optimiser.step()
        peer.step(loss)
        if step == 3:
            torch.save({"model": model.state_dict(), "peer": peer.state_dict()}, file)
    peer.log(accuracy=(model(x[2]).argmax(1) == y[2]).float().mean())
