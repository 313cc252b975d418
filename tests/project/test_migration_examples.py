"""The examples of docs/migrating.md, with the real Flower and TRL."""

import json
import logging
import runpy
import sys
from copy import deepcopy
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
from safetensors.torch import load_file

from protocol.experiment.files.toml_file import load
from tests.support import ROOT
from tests.support.rehearsal import rehearse

FLOWER = ROOT / "examples/flower"
FLOWER_LIBRARY = Path(sys.prefix, "flower-library")
"""See tests/flower-requirements.txt."""
CONFIGS = {"run_config": {"local-epochs": 1, "batch-size": 32}, "train_config": {"lr": 0.1}}
TOLERANCE = 1e-5
"""Both sum in float32, in different orders. Equal weights for all nodes would be off by over 0.1."""

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore")]


@pytest.fixture
def flower(monkeypatch):
    """Make Flower importable, and return the names of the example's adapter and ClientApp."""
    assert FLOWER_LIBRARY.is_dir(), f"{FLOWER_LIBRARY} is missing; `make test` installs it"
    monkeypatch.setenv("FLWR_TELEMETRY_ENABLED", "0")
    monkeypatch.setenv("PYTHONPATH", str(FLOWER_LIBRARY), prepend=":")
    monkeypatch.syspath_prepend(FLOWER_LIBRARY)
    names = runpy.run_path(FLOWER / "client_app.py") | runpy.run_path(FLOWER / "adapter.py")
    logging.getLogger("flwr").handlers.clear()  # their stream ends with the first test
    for name in ("_run_id", "_node_id", "_task_id"):  # a ServerApp's process sets these
        monkeypatch.setattr(f"flwr.supercore.task_identity.TaskIdentity.{name}", 1)
    torch.manual_seed(0)
    return SimpleNamespace(**names)


@pytest.fixture
def launch(commands, forked_python, tmp_path):
    """Return a function that copies an example, launches it, and returns its summary."""

    def run(example):
        assert commands.run("init", "--example", example, cwd=tmp_path).returncode == 0
        options = ["--json", "--no-figure", "--out=run"]
        done = commands.run(
            "launch", "experiment.toml", *options, "--", forked_python, "train.py", cwd=tmp_path
        )
        assert done.returncode == 0, done.stderr
        summary = json.loads(done.stdout)
        assert summary["warnings"] == []
        return summary

    return run


def partition(node):
    return {"partition-id": node, "num-partitions": 3}


def flower_weights(app, model, num_rounds, strategy="FedAvg", **options):
    """Return the final weights of a strategy of Flower, whose messages go straight to the app."""
    from flwr.app import ArrayRecord, ConfigRecord, Context, RecordDict
    from flwr.serverapp import strategy as strategies

    contexts = [Context(1, node, partition(node), RecordDict(), CONFIGS["run_config"]) for node in range(3)]
    replies = {}

    def push(messages):
        for one in messages:
            vars(one.metadata)["_message_id"] = name = str(len(replies))  # a grid names messages
            replies[name] = app(deepcopy(one), contexts[one.metadata.dst_node_id])
        return list(replies)

    grid = SimpleNamespace(
        get_node_ids=lambda: range(3),
        push_messages=push,
        pull_messages=lambda names: [replies.pop(name) for name in names],
    )
    arrays, config = ArrayRecord(model.state_dict()), ConfigRecord(CONFIGS["train_config"])
    server = getattr(strategies, strategy)(fraction_evaluate=0, **options)
    result = server.start(grid, arrays, num_rounds, train_config=config)
    return dict(result.arrays.to_torch_state_dict())


def rehearse_app(flower, app, model, *settings, **options):
    """Run an app on three devices for three rounds; return their final weights."""
    models = [deepcopy(model) for _ in range(3)]
    options = CONFIGS | {"num_rounds": 3, "evaluate_config": None} | options

    def script(device):
        flower.run_client(app, models[device], node_config=partition(device), **options)

    rehearse(load(FLOWER / "network.toml", [*settings, "device.cycles_per_sample=1e4"]), script=script)
    return [dict(one.state_dict()) for one in models]


def custom_app(train):
    """Return an app whose train(weights, context) changes the weights, and returns its num-examples."""
    from flwr.app import ArrayRecord, Message, MetricRecord, RecordDict
    from flwr.clientapp import ClientApp

    app = ClientApp()

    @app.train()
    def _(message, context):
        weights = message.content["arrays"].to_torch_state_dict()
        metrics = MetricRecord({"num-examples": train(weights, context)})
        return Message(RecordDict({"a": ArrayRecord(weights), "m": metrics}), reply_to=message)

    return app


def count_calls(context):
    from flwr.app import MetricRecord

    record = context.state.setdefault("own", MetricRecord({"calls": 0}))
    record["calls"] += 1
    return record["calls"]


@pytest.mark.processes
def test_a_launched_client_app_ends_with_the_weights_of_flower(flower, launch, tmp_path):
    expected = flower_weights(flower.app, flower.Net(), num_rounds=10)
    summary = launch("flower")
    assert summary["score"]["name"] == "eval_acc"
    assert summary["score_worst"] > 0.9
    for device in range(3):
        found = load_file(tmp_path / f"run/device-{device}.safetensors")
        torch.testing.assert_close(found, expected, rtol=0, atol=TOLERANCE)


@pytest.mark.parametrize(
    ("strategy", "options", "settings"),
    [
        ("FedAvg", {}, ["method=fedavg"]),
        ("FedAvgM", {"server_momentum": 0.7}, ["method=fedavgm", "aggregation.outer_momentum=0.7"]),
        ("FedMedian", {}, ["aggregation.rule=median", "training.device_weights=equal"]),
    ],
    ids=["FedAvg", "FedAvgM", "FedMedian"],
)
def test_settings_replace_a_strategy(flower, strategy, options, settings):
    model = flower.Net()
    expected = flower_weights(flower.app, model, 3, strategy, **options)
    for found in rehearse_app(flower, flower.app, model, *settings):
        torch.testing.assert_close(found, expected, rtol=0, atol=TOLERANCE)


def test_the_state_of_an_app_and_buffers_are_treated_as_in_flower(flower):
    def train(weights, context):
        size = 10 ** context.node_config["partition-id"]
        shift = count_calls(context) / size
        for name in ("weight", "running_mean", "running_var"):
            weights[name] = weights[name] / 2 + shift
        return size

    app, model = custom_app(train), torch.nn.BatchNorm1d(2)
    expected = flower_weights(app, model, num_rounds=3)
    for found in rehearse_app(flower, app, model):
        torch.testing.assert_close(found, expected, rtol=0, atol=TOLERANCE, check_dtype=False)


def test_the_app_trains_only_in_rounds_for_which_it_is_chosen(flower):
    calls = []

    def train(weights, context):
        calls.append(context.node_id)
        weights["weight"] += 1
        return 5

    settings = "method=fedavg", "aggregation.participation=0.67"
    rehearse_app(flower, custom_app(train), torch.nn.Linear(1, 1), *settings, num_samples=5)
    assert len(calls) == 3 * 2


@pytest.mark.parametrize(
    ("train", "settings", "message"),
    [
        (lambda _, context: count_calls(context), (), "num-examples = 2, but this device has joined with 1"),
        (lambda *_: 1, ("training.local_steps=2",), r"set training\.local_steps = 1"),
    ],
    ids=["changing size", "several calls per round"],
)
def test_the_adapter_refuses_what_would_differ_from_flower(flower, train, settings, message):
    with pytest.raises(ValueError, match=message):
        rehearse_app(flower, custom_app(train), torch.nn.Linear(1, 1), *settings)


@pytest.mark.processes
def test_grpo_raises_the_reward_and_its_export_knows_the_days_of_both_devices(
    launch, commands, tmp_path, monkeypatch
):
    from transformers import pipeline

    monkeypatch.setenv("HF_HUB_OFFLINE", "1")  # which also ends TRL's telemetry
    summary = launch("grpo")
    assert summary["score_worst"] > 0.6  # guessing gets 1 / 12
    done = commands.run("export", "run", "--model", "days", cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    generate = pipeline("text-generation", str(tmp_path / "days"))
    days = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"]
    answers = generate([f"The day after {day} is" for day in days], max_new_tokens=1, do_sample=False)
    assert [one["generated_text"].split()[-1] for [one] in answers] == [*days[1:], days[0]]
    assert summary["score"]["name"] == "in_training/reward"


def test_the_guide_shows_the_tested_script():
    assert (FLOWER / "train.py").read_text().partition("\n\n")[2] in (ROOT / "docs/migrating.md").read_text()
