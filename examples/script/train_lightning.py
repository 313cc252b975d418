"""The Trainer of Lightning as one device of a run."""

import os

import lightning
import torch
from sklearn.datasets import load_digits
from torch.utils.data import DataLoader, TensorDataset

import hearsay


class Classifier(lightning.LightningModule):
    """Logistic regression."""

    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(64, 10)

    def training_step(self, batch):
        return torch.nn.functional.cross_entropy(self.layer(batch[0]), batch[1])

    def validation_step(self, batch):
        self.log("val_acc", (self.layer(batch[0]).argmax(1) == batch[1]).float().mean())

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.5)


x, y = map(torch.tensor, load_digits(return_X_y=True))
x, is_test = x.float() / 16, torch.arange(len(y)) % 5 == 0
train = hearsay.shard(TensorDataset(x[~is_test], y[~is_test]), labels=y[~is_test])
lightning.Trainer(
    devices=1,
    max_epochs=10,
    default_root_dir=os.getenv("HEARSAY_OUT"),
    callbacks=[hearsay.LightningCallback()],
).fit(
    Classifier(), DataLoader(train, 32, shuffle=True), DataLoader(TensorDataset(x[is_test], y[is_test]), 360)
)
