"""A plain training loop as one device of a run. `python train.py` trains one model on all data."""

import torch
from sklearn.datasets import load_digits

import hearsay

x, y = map(torch.tensor, load_digits(return_X_y=True))
x, is_test = x.float() / 16, torch.arange(len(y)) % 5 == 0
inputs, labels = hearsay.shard((x[~is_test], y[~is_test]), labels=y[~is_test])
torch.manual_seed(hearsay.device_seed())
model = torch.nn.Linear(64, 10)
optimiser = torch.optim.SGD(model.parameters(), lr=0.5)

peer = hearsay.join(model, optimiser)
for _ in peer.epochs(10):  # like range(10), but a stopped run can resume
    for batch in torch.randint(len(labels), (50, 32)):
        loss = torch.nn.functional.cross_entropy(model(inputs[batch]), labels[batch])
        optimiser.zero_grad()
        loss.backward()
        optimiser.step()
        peer.step(loss)  # averages after every training.local_steps calls
peer.average()  # ends an unfinished round, so that the score is that of the saved model
peer.log(accuracy=(model(x[is_test]).argmax(1) == y[is_test]).float().mean())
peer.close()
