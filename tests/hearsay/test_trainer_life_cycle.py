"""Restarts, checkpoints, early stopping and late evaluations of both libraries' trainers."""

import sys
from types import SimpleNamespace

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader

import hearsay
from protocol.wire.training_metrics import split_metrics
from tests.support.rehearsal import rehearse, scripted

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore")]
EXPERIMENT = scripted(devices=2, local_steps=3, radio={"kind": "ideal"})


@pytest.fixture(autouse=True)
def _own_excepthook(monkeypatch):
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)


def rows(number, target):
    return [{"labels": torch.tensor(float(target))}] * number


class Point(nn.Module):
    """Moves from 0 towards its labels."""

    def __init__(self):
        super().__init__()
        self.x, self.trace, self.watch = nn.Parameter(torch.zeros(1)), [], None

    def forward(self, labels):
        self.trace.append((self.training, *self.watch()))
        return {"loss": (self.x - labels).square().mean()}


def by_transformers(folder, train, valid, callback, *, epochs=3, stops=False, every=None, **more):
    from transformers import EarlyStoppingCallback, Trainer, TrainingArguments

    strategy = "steps" if every else "epoch"
    arguments = TrainingArguments(
        str(folder),
        num_train_epochs=epochs,
        per_device_train_batch_size=2,
        learning_rate=0.01,
        optim="sgd",
        max_grad_norm=0,
        eval_strategy=strategy,
        save_strategy=strategy,
        eval_steps=every,
        save_steps=every or 500,
        load_best_model_at_end=stops,
        disable_tqdm=True,
        use_cpu=True,
        **more,
    )
    point, callbacks = Point(), [EarlyStoppingCallback(2)] * stops + [callback]
    trainer = Trainer(point, arguments, train_dataset=train, eval_dataset=valid, callbacks=callbacks)
    point.watch = lambda: (trainer.state.global_step, trainer.optimizer.param_groups[0]["lr"])
    return SimpleNamespace(
        point=point,
        train=trainer.train,
        test=lambda data: trainer.evaluate(data)["eval_loss"],
        best=lambda: (trainer.state.best_metric, point.x.item()),
        first_checkpoint="checkpoint-5",
    )


def by_lightning(folder, train, valid, callback, *, epochs=3, stops=False, every=None, monitor="val_loss"):
    import lightning
    from lightning.pytorch.callbacks import EarlyStopping, ModelCheckpoint

    class Module(lightning.LightningModule):
        def training_step(self, batch):
            return point(**batch)["loss"]

        def validation_step(self, batch):
            self.log("val_loss", point(**batch)["loss"])

        def on_train_epoch_end(self):
            self.log("late", (point.x.item() - valid[0]["labels"]) ** 2)

        def test_step(self, batch):
            self.log("test_loss", point(**batch)["loss"])

        def configure_optimizers(self):
            scheduler = torch.optim.lr_scheduler.ExponentialLR(optimiser, 0.99)
            return [optimiser], [{"scheduler": scheduler, "interval": "step"}]

    module = Module()
    module.point = point = Point()
    optimiser = torch.optim.SGD(point.parameters(), 0.01)
    saver = ModelCheckpoint(folder, "{step}", monitor=monitor if stops else None, save_top_k=-1)
    stopper = EarlyStopping(monitor, patience=2, check_on_train_epoch_end=monitor == "late")
    trainer = lightning.Trainer(
        max_epochs=epochs,
        val_check_interval=every,
        check_val_every_n_epoch=None if every else 1,
        num_sanity_val_steps=0,
        logger=False,
        enable_progress_bar=False,
        enable_model_summary=False,
        callbacks=[stopper] * stops + [callback, saver],
    )
    point.watch = lambda: (trainer.global_step, optimiser.param_groups[0]["lr"])
    loaders = DataLoader(train, 2), DataLoader(valid)
    return SimpleNamespace(
        point=point,
        train=lambda file=None: trainer.fit(module, *loaders, ckpt_path=file, weights_only=True),
        test=lambda data: trainer.test(module, DataLoader(data), verbose=False)[0]["test_loss"],
        best=lambda: (
            saver.best_model_score.item(),
            torch.load(saver.best_model_path)["state_dict"]["point.x"].item(),
        ),
        first_checkpoint="step=5.ckpt",
    )


@pytest.fixture(params=["TrainerCallback", "LightningCallback"])
def build(request, tmp_path):
    def build(name, train, valid=None, keep_open=None, **options):
        callback = getattr(hearsay, request.param)(keep_open=keep_open)
        by = by_transformers if request.param == "TrainerCallback" else by_lightning
        it = by(tmp_path / str(name), train, valid or rows(1, 0), callback, **options)
        it.callback = callback
        return it

    return build


def train_all(trainers):
    return rehearse(EXPERIMENT, script=lambda device: trainers[device].train())


def warnings_of(run):
    return [line for n in run.done for message in (*run.reports[n], run.done[n]) for line in message.warnings]


def test_unequal_shards_stop_together_and_keep_the_model_with_the_best_mean(build):
    # By its own validation data, device 0 would keep the first model, and device 1 the last.
    trainers = [build(n, rows(10 + 4 * n, 1 + n), rows(1, n), epochs=12, stops=True) for n in range(2)]
    assert warnings_of(train_all(trainers)) == []
    [(loss, x)] = {it.best() for it in trainers}
    assert (loss, x) == (pytest.approx((x**2 + (1 - x) ** 2) / 2), pytest.approx(0.5, abs=0.07))
    [evaluations] = {sum(not is_step for is_step, *_ in it.point.trace) for it in trainers}
    assert evaluations < 8


def test_metric_that_a_module_logs_at_the_end_of_an_epoch_is_averaged(tmp_path):
    options = {"epochs": 12, "stops": True, "monitor": "late"}
    trainers = [
        by_lightning(
            tmp_path / str(n), rows(10 + 4 * n, 1 + n), rows(1, n), hearsay.LightningCallback(), **options
        )
        for n in range(2)
    ]
    run = train_all(trainers)
    [(loss, x)] = {it.best() for it in trainers}
    assert (loss, x) == (pytest.approx((x**2 + (1 - x) ** 2) / 2), pytest.approx(0.5, abs=0.07))
    assert warnings_of(run) == []


def test_evaluations_after_the_end_of_another_device_choose_no_model(build):
    trainers = [build(n, rows(6 + 8 * n, 1 + n), rows(1, 9), stops=True, every=4) for n in range(2)]
    [warning] = warnings_of(train_all(trainers))
    assert "fewer evaluations" in warning
    assert trainers[0].best() == trainers[1].best()


def test_last_evaluation_is_that_of_the_closing_exchange(build):
    trainers = [build(n, rows(10, n), epochs=1) for n in range(2)]
    run = train_all(trainers)
    [x] = {it.point.x.item() for it in trainers}
    last = run.reports[0][-1]
    assert (split_metrics(last.metrics)[0], last.scored_after) == ({"test_loss": pytest.approx(x**2)}, {})


def test_evaluation_after_training_is_recorded_and_leaves_the_saved_model(build, monkeypatch):
    trained, losses = {}, {}

    def script(device):
        it = build(device, rows(6 + 6 * device, 1 + device), epochs=1)
        it.train()
        trained[device] = it.point.x.item()
        it.point.x.data += device
        losses[device] = it.test(rows(1, 7))
        with pytest.raises(hearsay.BadInput, match="only once"):
            it.callback._join(it.point, [], decides=False, num_ranks=1, has_checkpoint=False)
        it.callback.peer._close_at_exit()

    monkeypatch.setenv("HEARSAY_NODE", "launched")
    monkeypatch.setattr(sys, "last_value", OSError("after training"), raising=False)
    run = rehearse(EXPERIMENT, script=script)
    assert {n: run.reports[n][-1].metrics["test_loss"] for n in range(2)} == losses
    assert [run.reports[n][-1].scored_after for n in range(2)] == [{}, {"test_loss": 6}]
    assert {x.item() for x in run.parameters.values()} == set(trained.values())


def test_moved_checkpoint_continues_bit_for_bit(build, tmp_path):
    first, later = ([build(f"{run}/{n}", rows(10, n)) for n in range(2)] for run in ("first", "later"))
    train_all(first)
    moved = (tmp_path / "first").rename(tmp_path / "moved")
    rehearse(EXPERIMENT, script=lambda n: later[n].train(f"{moved}/{n}/{first[n].first_checkpoint}"))
    assert [it.point.x.item() for it in later] == [it.point.x.item() for it in first]


@pytest.mark.parametrize(
    ("resumes", "stops", "step"), [(False, False, 9), (True, False, 9), (False, True, 8)]
)
def test_restarted_trainer_has_the_steps_rates_and_evaluations_of_the_others(
    build, resumes, stops, step, tmp_path, monkeypatch
):
    whole, restarted = (build(name, rows(10, 1), rows(1, 1), stops=stops) for name in ("whole", "restarted"))
    whole.train()
    peer = hearsay.Peer()
    peer.num_devices, peer._local_steps = 2, 3
    monkeypatch.setattr(hearsay.Peer, "round", 3)
    monkeypatch.setattr("hearsay.callbacks.base.join", lambda *_: peer)
    monkeypatch.setattr("hearsay.callbacks.base.warn", print)
    restarted.train(f"{tmp_path}/whole/{whole.first_checkpoint}" if resumes else None)
    assert restarted.point.trace == [one for one in whole.point.trace if one[1] >= step]


def test_trainer_that_lowers_its_batch_size_continues_its_round(tmp_path):
    def run_out_of_memory(point, _, batch):
        if len(point.trace) == 4 and len(batch["labels"]) > 1:
            raise torch.OutOfMemoryError("CUDA out of memory.")

    options = {"auto_find_batch_size": True, "max_steps": 9}
    trainers = [
        by_transformers(tmp_path / str(n), rows(20, n), rows(1, 0), hearsay.TrainerCallback(), **options)
        for n in range(2)
    ]
    trainers[1].point.register_forward_pre_hook(run_out_of_memory, with_kwargs=True)
    run = train_all(trainers)
    assert (run.rounds(1), trainers[1].point.x.item()) == (3, trainers[0].point.x.item())
    assert run.joules(1) < run.joules(0)


def fit_point(device, callbacks, *, has_plateau=False):
    """Return the final point and the metrics that a plateau scheduler has seen."""
    import lightning

    class Plateau(torch.optim.lr_scheduler.ReduceLROnPlateau):
        def step(self, metric):
            seen.append(float(metric))

    class Module(lightning.LightningModule):
        def training_step(self, batch):
            return (self.x - batch["labels"].mean()).square().mean()

        def validation_step(self, batch):
            self.log("val_loss", self.training_step(batch))

        def configure_optimizers(self):
            optimiser = torch.optim.Adam(self.parameters(), 0.1)
            return [optimiser], [{"scheduler": Plateau(optimiser), "monitor": "val_loss"}] * has_plateau

    seen = []
    module = Module()
    module.x = nn.Parameter(torch.linspace(-1, 1, 64))
    loader = DataLoader(rows(8, 3 * device), 2)
    quiet = dict.fromkeys(["logger", "enable_checkpointing", "enable_progress_bar"], False)
    lightning.Trainer(max_epochs=5, callbacks=callbacks, **quiet).fit(module, loader, loader)
    return module.x.tolist(), seen


def test_plateau_schedulers_see_the_common_metric():
    seen = []
    rehearse(
        EXPERIMENT,
        script=lambda k: seen.append(fit_point(k, [hearsay.LightningCallback()], has_plateau=True)[1]),
    )
    assert len(seen[0]) == 5
    assert seen[0] == seen[1]


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("kind", ["ema", "swa"])
def test_weight_averaging_ends_with_a_common_average_in_any_order(kind, order):
    from lightning.pytorch.callbacks import EMAWeightAveraging, StochasticWeightAveraging

    def script(device):
        averaging = EMAWeightAveraging(decay=0.9) if kind == "ema" else StochasticWeightAveraging(0.1, 2)
        ends.append(fit_point(device, [averaging, hearsay.LightningCallback()][::order])[0])
        averages.append(next(averaging._average_model.parameters()).detach())

    ends = []
    averages = []
    run = rehearse(EXPERIMENT, script=script)
    assert [x.tolist() for x in run.parameters.values()] == ends == [ends[0]] * 2
    assert ends[0] == pytest.approx((sum(averages) / 2).tolist(), abs=1e-6)
    assert not any(one.warnings for one in (*run.reports[0], run.done[0]))


def test_sampled_trainers_choose_the_same_best_model_of_the_server(build):
    best = {}

    def script(device):
        it = build(device, rows(10, 1 + device), rows(1, 0.2), stops=True)
        it.train()
        best[device] = it.best()

    aggregation = {"kind": "server", "participation": 0.3}
    rehearse(scripted(local_steps=3, radio={"kind": "ideal"}, aggregation=aggregation), script=script)
    assert best[0] == best[1] == best[2]
    loss, x = best[0]
    assert loss == pytest.approx((x - 0.2) ** 2, abs=1e-6)
