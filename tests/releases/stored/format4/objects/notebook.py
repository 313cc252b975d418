"""The objects of a run, as a notebook has them."""

import numpy as np
import torch

import hearsay


class Smoothed(hearsay.Task):
    score, higher_is_better = "accuracy", True

    def loss(self, model, batch: hearsay.Samples):
        return torch.nn.functional.cross_entropy(model(batch.x), batch.y, label_smoothing=0.1)

    def evaluate(self, model, data):
        return {"accuracy": float((model(data.x).argmax(1) == data.y).float().mean())}


class Halfway(hearsay.Method):
    def update_(self, x, answers, step):
        answers.mix_(x, 0.5)


x = (np.arange(180, dtype="float32").reshape(60, 3) ** 2 % 17 - 8) / 8
data, task = hearsay.Dataset(x, (x[:, 0] > 0).astype("int64")), Smoothed()
