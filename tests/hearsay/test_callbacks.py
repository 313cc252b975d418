"""The callbacks with the real trainers of transformers and Lightning, in rehearsed runs."""

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, StackDataset

import hearsay
from protocol.experiment.participation import chosen
from tests.support.rehearsal import rehearse, scripted
from tests.support.scripts import all_warnings

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore")]
EXPERIMENT = scripted(devices=2, radio={"kind": "ideal"})
STEPS = 8
"""In an epoch: 64 samples, in batches of 4, of which two are accumulated."""


def samples(*classes):
    """Return points around (-2, -2) for class 0 and around (2, 2) for class 1."""
    labels = torch.tensor(classes).repeat(64 // len(classes))
    x = torch.randn(64, 2, generator=torch.Generator().manual_seed(0)) / 2 + 4 * labels[:, None] - 2
    return StackDataset(x=x + 3, labels=labels)  # shifted: one class alone does not show the boundary


class Classifier(nn.Module):
    """Returns what the Trainer of transformers expects."""

    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(2, 2)

    def forward(self, x, labels):
        logits = self.layer(x)
        return {"loss": cross_entropy(logits, labels), "logits": logits}


def train_by_transformers(device, folder, epochs, *, resumes):
    from transformers import Trainer, TrainingArguments

    arguments = TrainingArguments(
        str(folder / str(device)),
        num_train_epochs=epochs,
        per_device_train_batch_size=4,
        gradient_accumulation_steps=2,
        learning_rate=0.3,
        optim="sgd",
        lr_scheduler_type="constant",
        max_grad_norm=0,
        eval_strategy="epoch",
        save_strategy="epoch",
        logging_steps=2,
        disable_tqdm=True,
        use_cpu=True,
    )
    Trainer(
        Classifier(),
        arguments,
        train_dataset=samples(device),
        eval_dataset=samples(0, 1),
        compute_metrics=lambda found: {"accuracy": (found.predictions.argmax(1) == found.label_ids).mean()},
        callbacks=[hearsay.TrainerCallback()],
    ).train(resume_from_checkpoint=resumes)


def train_by_lightning(device, folder, epochs, *, resumes):
    import lightning

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.classifier = Classifier()

        def training_step(self, batch):
            return self.classifier(**batch)["loss"]

        def validation_step(self, batch):
            found = self.classifier(**batch)
            accuracy = (found["logits"].argmax(1) == batch["labels"]).float().mean()
            self.log_dict({"val_acc": accuracy, "val_loss": found["loss"]})

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.3)

    trainer = lightning.Trainer(
        max_epochs=epochs,
        accumulate_grad_batches=2,
        logger=False,
        enable_progress_bar=False,
        enable_model_summary=False,
        enable_checkpointing=False,
        callbacks=[hearsay.LightningCallback()],
    )
    file = folder / f"{device}.ckpt"
    loaders = DataLoader(samples(device), 4), DataLoader(samples(0, 1), 64)
    trainer.fit(Module(), *loaders, ckpt_path=file if resumes else None, weights_only=True)
    trainer.save_checkpoint(file)


@pytest.mark.parametrize("train", [train_by_transformers, train_by_lightning])
def test_trainers_with_one_class_each_learn_both_and_continue_from_their_checkpoints(train, tmp_path):
    torch.manual_seed(0)
    first = rehearse(EXPERIMENT, script=lambda device: train(device, tmp_path, 2, resumes=False))
    later = rehearse(EXPERIMENT, script=lambda device: train(device, tmp_path, 6, resumes=True))
    for device in range(2):
        reports = first.reports[device] + later.reports[device]
        assert [report.round for report in reports] == list(range(6 * STEPS // 2))
        assert {(report.local_steps, report.loss is None) for report in reports} == {(2, False)}
        assert [report.round for report in reports if report.metrics] == list(range(3, 24, 4))
        assert reports[-1].metrics.keys() == {"accuracy", "test_loss"}
        assert reports[-1].metrics["accuracy"] > 0.9
    assert first.joules(0) == pytest.approx(later.joules(0) / 2, rel=0.05)
    [zero, one] = later.parameters.values()
    assert zero == pytest.approx(one, abs=1e-6)


@pytest.mark.parametrize("train", [train_by_transformers, train_by_lightning])
def test_sampled_trainers_count_only_their_own_rounds_and_end_with_the_servers_model(train, tmp_path):
    aggregation = {"kind": "server", "participation": 0.5, "final_average": True}
    experiment = scripted(devices=2, radio={"kind": "ideal"}, aggregation=aggregation)
    torch.manual_seed(0)
    first = rehearse(experiment, script=lambda device: train(device, tmp_path, 1, resumes=False))
    later = rehearse(experiment, script=lambda device: train(device, tmp_path, 2, resumes=True))
    for device in range(2):
        reports = first.reports[device] + later.reports[device]
        trains = [device in chosen(experiment, round_) for round_ in range(STEPS)]
        assert [report.local_steps for report in reports] == [2 * one for one in trains]
        assert [report.loss is not None for report in reports] == trains
    assert later.reports[0][-1].metrics == later.reports[1][-1].metrics != {}
    assert not all_warnings(first) + all_warnings(later)


@pytest.mark.parametrize("train", [train_by_transformers, train_by_lightning])
def test_trainers_stop_at_a_layer_that_is_not_averaged(train, tmp_path, monkeypatch):
    """The optimiser holds the bias, which is frozen only while the callback joins."""

    def join_with_frozen_bias(model, *arguments, **options):
        [bias] = (one for name, one in model.named_parameters() if name.endswith("bias"))
        bias.requires_grad_(False)
        peer = hearsay.join(model, *arguments, **options)
        bias.requires_grad_(True)
        return peer

    monkeypatch.setattr("hearsay.callbacks.base.join", join_with_frozen_bias)
    with pytest.raises(hearsay.BadInput, match=r'model.shared = \["(classifier.)?layer.bias"\]'):
        rehearse(EXPERIMENT, script=lambda device: train(device, tmp_path, 1, resumes=False))


def test_trainer_reports_the_loss_of_the_steps_that_count(tmp_path, monkeypatch):
    losses = []
    forward = Classifier.forward

    def record(self, x, labels):
        found = forward(self, x, labels)
        if self.training and labels[0] == 1:
            losses.append(found["loss"].item())
        return found

    monkeypatch.setattr(Classifier, "forward", record)
    policy = {"kind": "tests.support.policies:fixed", "options": {"local_steps": 1}}
    experiment = scripted(devices=2, policy=policy)
    run = rehearse(
        experiment, script=lambda device: train_by_transformers(device, tmp_path, 1, resumes=False)
    )
    first_steps = torch.tensor(losses).view(-1, 4)[:, :2].mean(1)
    assert [report.loss for report in run.reports[1]] == pytest.approx(first_steps.tolist(), abs=1e-6)


@pytest.mark.parametrize("train", [train_by_transformers, train_by_lightning])
def test_trainers_evaluate_and_end_with_the_result_of_an_overlapped_exchange(train, tmp_path):
    aggregation = {"overlap_steps": 2, "correction": "none"}
    experiment = scripted(devices=2, radio={"kind": "ideal"}, aggregation=aggregation)
    run = rehearse(experiment, script=lambda device: train(device, tmp_path, 2, resumes=False))
    zero, one = (
        [one.metrics["test_loss"] for one in run.reports[k] if "test_loss" in one.metrics] for k in (0, 1)
    )
    assert len(zero) == 2
    assert zero == pytest.approx(one, abs=1e-6)
    [zero, one] = run.parameters.values()
    assert zero == pytest.approx(one, abs=1e-6)
    assert not all_warnings(run)
