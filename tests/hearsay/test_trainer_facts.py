"""What the callbacks pass on: training metrics, the tokenizer, and the length of the loop."""

import sys

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader

import hearsay
from hearsay.callbacks.metrics import training_metrics
from node.records import outputs
from node.workloads.export import export_model
from protocol.host.notes import note
from tests.support.pretrained import tiny_llama
from tests.support.rehearsal import rehearse, scripted
from tests.support.scripts import all_warnings

pytestmark = pytest.mark.filterwarnings("ignore")
EXPERIMENT = scripted(devices=2, radio={"kind": "ideal"})
QUIET = {"use_cpu": True, "disable_tqdm": True, "save_strategy": "no", "per_device_train_batch_size": 1}


@pytest.fixture(autouse=True)
def _own_excepthook(monkeypatch):
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)


def rows(number, device):
    return [{"labels": torch.tensor(1.0 - 3 * device)}] * number


class Point(nn.Module):
    """Moves from 0 towards its labels."""

    def __init__(self):
        super().__init__()
        self.x = nn.Parameter(torch.zeros(1))

    def forward(self, labels):
        return {"loss": (self.x - labels).square().mean(), "logits": self.x.expand(len(labels))}


def by_transformers(folder, train):
    """Train with the step as the training accuracy, and -1 as that of evaluations; return a later test."""
    from transformers import Trainer, TrainingArguments

    class Logging(Trainer):
        def log(self, logs, *more):
            own = {"accuracy": self.state.global_step, "num_tokens": 7, "step_time": 0.1}
            super().log(logs | own if "loss" in logs else logs, *more)

    trainer = Logging(
        Point(),
        TrainingArguments(str(folder), num_train_epochs=1, logging_steps=1, eval_strategy="epoch", **QUIET),
        train_dataset=train,
        eval_dataset=train[:1],
        compute_metrics=lambda _: {"accuracy": -1},
        callbacks=[hearsay.TrainerCallback()],
    )
    trainer.train()
    return trainer.evaluate


def by_lightning(_, train, epochs=1):
    """Do the same with Lightning, which also logs metrics of whole epochs."""
    import lightning

    class Module(lightning.LightningModule):
        def training_step(self, batch):
            loss = self.point(**batch)["loss"]
            self.log_dict({"train_acc": self.global_step + 1.0, "train_loss": loss, "lr": 0.1})
            if epochs > 1:
                self.log("reward", self.global_step + 1.0, on_step=False, on_epoch=True)
            return loss

        def on_train_epoch_end(self):
            if epochs > 1:
                self.log("train/late", 10.0 + self.current_epoch)

        def validation_step(self, batch):
            self.log("val_acc", -1.0)

        def test_step(self, batch):
            self.log("test_acc", -2.0)

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.1)

    module = Module()
    module.point = Point()
    off = ["logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"]
    trainer = lightning.Trainer(
        max_epochs=epochs, callbacks=[hearsay.LightningCallback()], **dict.fromkeys(off, False)
    )
    trainer.fit(module, DataLoader(train), DataLoader(train[:1]))
    return lambda: trainer.test(module, DataLoader(train[:1]), verbose=False)


both = pytest.mark.parametrize("train", [by_transformers, by_lightning])


def values(run, name):
    return [report.metrics.get(name) for report in run.reports[0]]


def test_counters_speeds_and_evaluations_are_no_training_metrics():
    kept = [
        "reward",
        "rewards/length/mean",
        "kl",
        "mean_token_accuracy",
        "total_reward",
        "clip_ratio/low_mean",
    ]
    dropped = ["loss", "train_loss", "epoch", "learning_rate", "lr-Adam", "grad_norm", "num_tokens"]
    dropped += ["num_input_tokens_seen", "train_runtime", "train_tokens_per_second", "step_time", "val_acc"]
    logged = dict.fromkeys(kept + dropped, 0.5) | {"completion": "text", "recall": torch.ones(2)}
    assert training_metrics(logged) == {f"in_training/{name}": 0.5 for name in kept}


@pytest.mark.long
@both
def test_training_accuracy_is_recorded_apart_from_that_of_evaluations(train, tmp_path):
    run = rehearse(EXPERIMENT, script=lambda device: train(tmp_path, rows(6, device)))
    assert values(run, "accuracy") == [None, None, -1]
    # The Trainer's next log still belongs to the last finished round.
    assert values(run, "in_training/accuracy") == ([3, 5, 6] if train is by_transformers else [2, 4, 6])
    names = {name for report in run.reports[0] for name in report.metrics}
    assert names - {"test_loss"} == {"accuracy", "in_training/accuracy"}
    assert (run.reports[0][-1].scored_after, all_warnings(run)) == ({}, [])


@pytest.mark.long
def test_lightning_records_the_metrics_of_an_epoch_at_its_end():
    run = rehearse(EXPERIMENT, script=lambda device: by_lightning(None, rows(4, device), epochs=2))
    assert values(run, "in_training/reward") == [None, 2.5, None, 6.5]
    assert values(run, "in_training/late") == [None, 10, None, 11]


@pytest.mark.long
@both
def test_loops_of_different_lengths_are_named_in_the_first_report(train, tmp_path):
    run = rehearse(EXPERIMENT, script=lambda device: train(tmp_path, rows(4 + 6 * device, device)))
    [line] = set(all_warnings(run))
    assert "4 and 10" in line
    assert "the same max_steps" in line
    assert run.reports[0][0].warnings == run.reports[1][0].warnings == (line,)


@pytest.mark.long
@both
def test_evaluation_after_the_run_says_that_it_is_not_recorded(train, tmp_path, capsys):
    note.cache_clear()
    tests = []
    rehearse(EXPERIMENT, script=lambda device: tests.append(train(tmp_path, rows(2, device))))
    assert "keep_open" not in capsys.readouterr().err
    tests[0]()
    assert (
        "not recorded, since the run has ended; give the callback keep_open=True" in capsys.readouterr().err
    )


@pytest.mark.long
@pytest.mark.parametrize("how", ["whole", "lora"])
def test_pipeline_reads_the_export_with_the_trainers_tokenizer(tmp_path, monkeypatch, how):
    from peft import LoraConfig, get_peft_model
    from transformers import AutoModelForCausalLM, AutoTokenizer, Trainer, TrainingArguments, pipeline

    base = tiny_llama(tmp_path / "base")
    tokenizer = AutoTokenizer.from_pretrained(base)
    tokenizer.chat_template = "{{ messages[0].content }}!"
    for file in [*base.glob("tokenizer*"), *base.glob("*.jinja")]:
        file.unlink()
    networks = [AutoModelForCausalLM.from_pretrained(base, dtype=torch.float32) for _ in range(2)]
    if how == "lora":
        networks = [get_peft_model(one, LoraConfig(task_type="CAUSAL_LM")) for one in networks]

    def script(device):
        networks[device].generation_config.repetition_penalty = 1.5
        Trainer(
            networks[device],
            TrainingArguments(str(tmp_path / "out"), max_steps=2, learning_rate=0.05, **QUIET),
            train_dataset=[{key: [5, 9 + device, 7] for key in ("input_ids", "labels")}] * 2,
            processing_class=tokenizer,
            callbacks=[hearsay.TrainerCallback()],
        ).train()

    def save_and_copy(model, file, metadata):
        save(model, file, metadata)
        save(model, tmp_path / f"device-{metadata['device']}.safetensors", metadata)

    save = outputs.save_model
    monkeypatch.setattr(outputs, "save_model", save_and_copy)
    assert not all_warnings(rehearse(EXPERIMENT, script=script))
    export_model(EXPERIMENT, tmp_path, {0: 1, 1: 1}, tmp_path / "export")
    folder = str(tmp_path / "export")
    named = {"tokenizer": folder} if how == "lora" else {}  # for an adapter, it would look in the base model
    read = pipeline("text-generation", folder, dtype=torch.float32, **named)
    assert read.tokenizer.chat_template == tokenizer.chat_template
    inputs = read.tokenizer("abc", return_tensors="pt")
    torch.testing.assert_close(read.model(**inputs).logits, networks[0].eval()(**inputs).logits)
    assert read("abc", max_new_tokens=2)[0]["generated_text"].startswith("abc")
    assert how == "lora" or read.model.generation_config.repetition_penalty == 1.5
