"""The real trainers in timed rounds; device 1 is three times as slow as device 0."""

from dataclasses import dataclass, field

import pytest
import torch
from torch.utils.data import DataLoader

import hearsay
from tests.hearsay.test_callbacks import Classifier, samples
from tests.support.rehearsal import rehearse, scripted
from tests.support.scripts import all_warnings
from tests.support.step_clock import StepClock

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore")]
EXPERIMENT = scripted(devices=2, local_steps=12, training={"local_wall_s": 12.0}, radio={"kind": "ideal"})
EPOCH_STEPS = 16
"""64 samples, in batches of 2, of which two are accumulated."""
STEPS = 3 * EPOCH_STEPS


@dataclass
class Seen:
    """What a trainer has done."""

    rates: dict = field(default_factory=dict)
    """The learning rate of each step that was taken."""
    evaluations: list = field(default_factory=list)
    """The step and the round of each."""
    losses: list = field(default_factory=list)


class Slow(Classifier):
    """Advances the clock in training, and much more in an evaluation."""

    def __init__(self, clock, device, seen):
        super().__init__()
        self.tick = lambda: setattr(clock, "now_s", clock.now_s + (0.5 + device if self.training else 100))
        self.seen = seen

    def forward(self, x, labels):
        self.tick()
        found = super().forward(x, labels)
        if self.training:
            self.seen.losses.append(found["loss"].item())
        return found


def by_transformers(model, folder, *, every, decides, shuffles=True):
    from transformers import Trainer, TrainerCallback, TrainingArguments

    callback = hearsay.TrainerCallback()

    class Watch(TrainerCallback):
        def on_pre_optimizer_step(self, args, state, control, optimizer, **_):
            model.seen.rates[state.global_step] = optimizer.param_groups[0]["lr"]

        def on_evaluate(self, args, state, control, **_):
            model.seen.evaluations.append((state.global_step, callback.peer.round))

    strategy = "epoch" if every == EPOCH_STEPS else "steps"
    arguments = TrainingArguments(
        str(folder),
        per_device_train_batch_size=2,
        per_device_eval_batch_size=64,
        gradient_accumulation_steps=2,
        learning_rate=0.1,
        optim="sgd",
        eval_strategy=strategy,
        save_strategy=strategy,
        eval_steps=every,
        save_steps=every,
        logging_steps=5,
        load_best_model_at_end=decides,
        disable_tqdm=True,
        use_cpu=True,
    )
    data = {"train_dataset": samples(0, 1), "eval_dataset": samples(0, 1)}
    result = Trainer(model, arguments, callbacks=[callback, Watch()], **data).train()
    assert result.training_loss == pytest.approx(torch.tensor(model.seen.losses).mean().item(), rel=1e-4)


def by_lightning(model, folder, *, every, decides, shuffles=True):
    import lightning

    callback = hearsay.LightningCallback()

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.classifier = model

        def training_step(self, batch):
            return model(**batch)["loss"]

        def on_before_optimizer_step(self, optimizer):
            model.seen.rates[self.global_step] = optimizer.param_groups[0]["lr"]

        def validation_step(self, batch):
            self.log("val_loss", model(**batch)["loss"])
            model.seen.evaluations.append((self.global_step, callback.peer.round))

        def configure_optimizers(self):
            optimiser = torch.optim.SGD(self.parameters(), 0.1)
            scheduler = torch.optim.lr_scheduler.LinearLR(optimiser, 1, 0, STEPS)
            return [optimiser], [{"scheduler": scheduler, "interval": "step"}]

    stopping = [lightning.pytorch.callbacks.EarlyStopping("val_loss", patience=99)] if decides else []
    by_steps = {"val_check_interval": 2 * every, "check_val_every_n_epoch": None}
    lightning.Trainer(
        max_epochs=3,
        accumulate_grad_batches=2,
        num_sanity_val_steps=0,
        logger=False,
        enable_progress_bar=False,
        enable_model_summary=False,
        enable_checkpointing=False,
        callbacks=[callback, *stopping],
        **({} if every == EPOCH_STEPS else by_steps),
    ).fit(Module(), DataLoader(samples(0, 1), 2, shuffle=shuffles), DataLoader(samples(0, 1), 64))


def run_trainers(train, monkeypatch, folder, **options):
    clock = StepClock().install(monkeypatch)
    seen = [Seen(), Seen()]
    run = rehearse(
        EXPERIMENT,
        script=lambda device: train(Slow(clock, device, seen[device]), folder / str(device), **options),
    )
    return run, *seen


@pytest.mark.parametrize("train", [by_transformers, by_lightning])
@pytest.mark.parametrize(("every", "decides"), [(EPOCH_STEPS, False), (EPOCH_STEPS, True), (21, False)])
def test_slow_trainer_keeps_schedule_and_evaluations_of_the_fast_one(
    train, every, decides, monkeypatch, tmp_path
):
    run, fast, slow = run_trainers(train, monkeypatch, tmp_path, every=every, decides=decides)
    assert list(fast.rates) == list(range(STEPS))
    assert len(slow.rates) <= STEPS / 2
    assert max(slow.rates) == STEPS - 1
    assert slow.rates == pytest.approx({step: fast.rates[step] for step in slow.rates})
    assert slow.evaluations == fast.evaluations
    assert {step for step, _ in slow.evaluations} >= {every, 2 * every}
    assert len(run.reports[0]) == len(run.reports[1]) == (6 if decides else 4)
    assert max(report.local_steps for report in run.reports[1]) <= 4 + 2  # an epoch and a validation end
    assert sum(report.local_steps for report in run.reports[1]) == len(slow.rates)
    zero, one = run.parameters.values()
    assert zero == pytest.approx(one, abs=1e-6)
    assert not all_warnings(run)


def test_loader_that_never_reaches_its_last_batches_is_named(monkeypatch, tmp_path):
    run, *_ = run_trainers(
        by_lightning, monkeypatch, tmp_path, every=EPOCH_STEPS, decides=False, shuffles=False
    )
    [line] = all_warnings(run)
    assert "pass shuffle=True" in line
