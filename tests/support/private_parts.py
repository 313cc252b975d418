"""Data sets and models for the tests of the sensitivity of a private step."""

import numpy as np
import torch
from torch import nn
from torch.nn.utils.rnn import pad_sequence

import hearsay

NUM_SAMPLES, WIDTH, NUM_TOKENS = 24, 4, 12


class Noisy(torch.utils.data.Dataset):
    """Augmentation that draws as many random numbers as a sample is long."""

    def __init__(self, items):
        self.items = items

    def __len__(self):
        return len(self.items)

    def __getitem__(self, row):
        x, y = self.items[row]
        return x + torch.randn_like(x), y


def stacked(items):
    return torch.stack([x for x, _ in items]), torch.tensor([y for _, y in items])


def left_padded(items):
    x = pad_sequence([x for x, _ in items], batch_first=True, padding_value=5.0, padding_side="left")
    return x, torch.tensor([y for _, y in items])


def mixup(items):
    x, y = left_padded(items)
    return (0.6 * x + 0.4 * x[torch.randperm(len(x))] if torch.rand(()) < 0.5 else x), y


def standardised(items):
    x, y = stacked(items)
    return x - x.mean(0), y


def data(form, replaced=-1, scale=1.0):
    """Return samples of a form, of which one is replaced by a longer and larger one of another class."""

    def item(row):
        is_other = row == replaced
        rng = np.random.default_rng([row, is_other])
        usual = 3 if form == "one length" else 3 + row % 3
        length, label = 40 if is_other else usual, (row + is_other) % 3
        if form in ("arrays", "unlabelled", "stacked", "mixup", "standardised"):
            length = 3
        if form == "rare lengths, mixup":
            length += 3 * row + 100 * is_other
        if form == "unlabelled":
            label = -100 if row % 8 > 2 or is_other else label
        x = torch.tensor(rng.normal(2, 1, (length, WIDTH)) * (scale if is_other else 1), dtype=torch.float32)
        if form == "tokens":
            x = torch.tensor(rng.integers(1, NUM_TOKENS, length))
        return {"x": x, "gain": x[:, :1].sigmoid(), "label": label} if form == "dicts" else (x, label)

    items = [item(row) for row in range(NUM_SAMPLES + 3)]
    train, test = items[:NUM_SAMPLES], items[NUM_SAMPLES:]
    if form in ("arrays", "unlabelled"):
        (x, y), (test_x, test_y) = stacked(train), stacked(test)
        return hearsay.Dataset(x, y, test_x=test_x, test_y=test_y)
    functions = {"stacked": stacked, "left padded": left_padded, "standardised": standardised}
    collate = mixup if form.endswith("mixup") else functions.get(form)
    return hearsay.Dataset(Noisy(train) if form == "augmented" else train, test_x=test, collate=collate)


class Pooled(nn.Module):
    """A mean over time that does not mask padding."""

    def __init__(self, body, takes_tokens):
        super().__init__()
        self.embedding = nn.Embedding(NUM_TOKENS, WIDTH) if takes_tokens else nn.Identity()
        self.body, self.out = body, nn.Linear(WIDTH, 3)

    def forward(self, x, gain=1.0):
        return self.out(self.body(self.embedding(x) * gain).mean(1))


class OverTime(nn.Sequential):
    """Layers that take the channels first."""

    def forward(self, x):
        return super().forward(x.mT).mT


def model(body, takes_tokens=False):
    bodies = {
        "linear": nn.Identity,
        "dropout": lambda: nn.Sequential(nn.Linear(WIDTH, WIDTH), nn.Dropout(), nn.LayerNorm(WIDTH)),
        "convolution": lambda: OverTime(nn.Conv1d(WIDTH, WIDTH, 3, padding=1), nn.GroupNorm(2, WIDTH)),
    }
    return Pooled(bodies[body](), takes_tokens)
