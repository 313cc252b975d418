"""The Trainer of transformers as one device of a run."""

import torch
from sklearn.datasets import load_digits
from transformers import Trainer, TrainingArguments

import hearsay


class Classifier(torch.nn.Linear):
    """Logistic regression."""

    def forward(self, x, labels):
        logits = super().forward(x)
        return {"loss": torch.nn.functional.cross_entropy(logits, labels), "logits": logits}


x, y = map(torch.tensor, load_digits(return_X_y=True))
x, is_test = x.float() / 16, torch.arange(len(y)) % 5 == 0
train, test = (torch.utils.data.StackDataset(x=x[rows], labels=y[rows]) for rows in (~is_test, is_test))
Trainer(
    Classifier(64, 10),
    TrainingArguments(
        "out", max_steps=200, optim="sgd", learning_rate=1, eval_strategy="steps", eval_steps=100
    ),
    train_dataset=hearsay.shard(train, labels=y[~is_test]),
    eval_dataset=test,
    compute_metrics=lambda found: {"accuracy": (found.predictions.argmax(1) == found.label_ids).mean()},
    callbacks=[hearsay.TrainerCallback()],
).train()
