"""Scores of parts of a test set and of clients, against plain PyTorch on the saved models."""

import runpy
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from pandas import read_csv
from safetensors.torch import load_file
from sklearn.metrics import roc_auc_score
from torch.nn.functional import cross_entropy

import hearsay as api
from coordinator.results.figures.series import band_note
from coordinator.results.history.history import history
from coordinator.results.summary.summary import summarise
from hearsay.sweeps.analysis.curves import read_curves
from hearsay.sweeps.analysis.export import write_tables
from node.workloads.data.datasets import open_all
from tests.support.runs import alive, events, wait_until

pytestmark = pytest.mark.processes

PARTS = ("data.num_samples=12000", "transport.kind=memory")


def accuracy(model, x, y):
    with torch.no_grad():
        return (model(torch.as_tensor(x).float()).argmax(1).numpy() == np.asarray(y)).mean()


def assert_final_scores_are_of_the_whole_set(run):
    opened, schema = open_all(run.experiment, "classes")
    test = opened[0].share(schema).test.whole()
    expected = [accuracy(run.model(device), *test) for device in range(4)]
    assert run.history.has_parts
    assert run.devices["accuracy"].tolist() == pytest.approx(expected)
    assert (run.summary.score_mean, run.summary.score_worst) == pytest.approx(
        (np.mean(expected), min(expected))
    )


def test_parts_give_the_curve_of_the_whole_set_and_name_no_worst_device(whole_run):
    run, whole = (api.load(whole_run(*PARTS, *more).out) for more in ((), ("training.evaluate=all",)))
    assert_final_scores_are_of_the_whole_set(run)
    curves = [one.rounds.groupby("round")["accuracy"].mean() for one in (run, whole)]
    assert 0 < (curves[0] - curves[1]).abs().max() < 0.03
    assert ["parts" in band_note([one.history]) for one in (run, whole)] == [True, False]
    assert any("part" in note for note in read_curves([run.folder], x="round", y="", band="device").notes)
    stopped = history([one for one in run.history.events if getattr(one, "round", 0) < 3])
    summary = summarise(stopped, run.experiment, [], run.folder)
    assert (summary.score_mean, summary.score_worst) == (pytest.approx(curves[0][2]), None)


@pytest.mark.parametrize(
    ("settings", "has_notice"),
    [
        (
            (
                "rounds=60",
                "validation.fraction=0.2",
                "validation.patience_rounds=1",
                "training.learning_rate=1",
            ),
            True,
        ),
        (
            (
                "budget.joules=0.04",
                "rounds=60",
                "device.cpu_hz=[1e9,1e9,1e9,5e8]",
                "graph.kind=ring",
            ),
            False,
        ),
    ],
)
def test_devices_that_end_early_score_the_whole_set(whole_run, settings, has_notice):
    run = api.load(whole_run(*PARTS, *settings).out)
    assert run.summary.rounds < 60
    assert bool(events(run.folder, "scored")) != has_notice
    assert_final_scores_are_of_the_whole_set(run)


CLIENTS = '''
import numpy as np
import torch

import hearsay

SIZES = {"ann": (40, 9), "bob": (24, 30), "cy": (60, 0), "di": (16, 14), "eve": (30, 21), "flo": (20, 5)}


def rows(client):
    """Return a client's training and test rows; each client has a boundary of its own."""
    num_train, num_test = list(SIZES.values())[client]
    x = np.random.default_rng(client).normal(size=(num_train + num_test, 3)).astype("float32")
    y = (x[:, 0] + (client - 2) * x[:, 1] / 2 > 0).astype("int64")
    return x[:num_train], y[:num_train], x[num_train:], y[num_train:]


def own(device):
    return hearsay.Dataset(*rows(device))


def common(strangers=4):
    x, y, test_x, test_y = (np.concatenate(part) for part in zip(*map(rows, range(6))))
    groups, test_groups = (np.repeat(list(SIZES), sizes) for sizes in zip(*SIZES.values()))
    test_x, test_y = np.r_[x[:strangers], test_x][::-1], np.r_[y[:strangers], test_y][::-1]
    return hearsay.Dataset(x, y, test_x, test_y, groups, np.r_[["zed"] * strangers, test_groups][::-1])


class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.body, self.head = torch.nn.Linear(3, 8), torch.nn.Linear(8, 2)

    def forward(self, x):
        return self.head(self.body(x).tanh())
'''
EXPERIMENT = """
devices = 6
rounds = 4
data = { kind = "clients:common", partition = "groups" }
model = { kind = "clients:Net" }
radio = { kind = "ideal" }
transport = { kind = "memory" }
"""
SAMPLED = {"method": "fedavg", "aggregation.participation": 0.3}
OWN = {"data.kind": "clients:own", "data.partition": "iid"}
PERSONAL = {"model.local": ["head"]}


@pytest.fixture
def study(tmp_path):
    (tmp_path / "clients.py").write_text(CLIENTS)
    (tmp_path / "experiment.toml").write_text(EXPERIMENT)
    module = runpy.run_path(str(tmp_path / "clients.py"))

    def run(settings):
        return api.run(tmp_path / "experiment.toml", settings, out=tmp_path / "run", progress=False)

    def logits(run, client, *, body, head):
        net = module["Net"]()
        files = (load_file(run.folder / f"device-{device}.safetensors") for device in (body, head))
        net.load_state_dict(next(files) | {k: v for k, v in next(files).items() if k.startswith("head")})
        *_, x, y = module["rows"](client)
        return net(torch.tensor(x)).detach(), torch.tensor(y)

    return SimpleNamespace(run=run, logits=logits, sizes=module["SIZES"])


@pytest.mark.parametrize(
    ("settings", "body", "head"),
    [
        pytest.param({"method": "fedavg", "devices": 2, "data.clients": "all"}, 0, 0, id="stand-ins"),
        pytest.param(SAMPLED, 0, 0, id="server"),
        pytest.param(SAMPLED | PERSONAL, 0, None, id="personal layers"),
        pytest.param(SAMPLED | OWN | {"transport.kind": "zmq"}, 0, 0, id="data per device"),
        pytest.param({"method": "dpsgd"}, None, None, id="gossip"),
        pytest.param({"aggregation.final_average": True}, 0, 0, id="final average"),
    ],
)
def test_each_client_has_the_score_of_its_saved_model(study, settings, body, head):
    """body, head: the device whose saved layers a client uses; None for its own."""
    run = study.run(settings)
    tested = [0, 1, 3, 4, 5]
    outputs = [
        study.logits(run, k, body=k if body is None else body, head=k if head is None else head)
        for k in tested
    ]
    scores = [(logits.argmax(1) == y).double().mean().item() for logits, y in outputs]
    clients, summary = run.clients, run.summary
    is_common = "data.kind" not in settings
    assert clients["name"].tolist() == list(study.sizes if is_common else map(str, range(6)))
    assert list(zip(clients["num_samples"], clients["num_test"], strict=True)) == list(study.sizes.values())
    assert clients["accuracy"].dropna().to_dict() == pytest.approx(dict(zip(tested, scores, strict=True)))
    losses = [cross_entropy(*one).item() for one in outputs]
    assert clients["test_loss"][tested].tolist() == pytest.approx(losses, rel=1e-5)
    if "data.clients" not in settings:
        assert run.devices["accuracy"].equals(clients["accuracy"])
    expected = (
        np.average(scores, weights=[len(y) for _, y in outputs]),
        min(scores),
        np.percentile(scores, 10),
    )
    assert (summary.score_mean, summary.score_worst, summary.score_p10) == pytest.approx(expected)
    for name, value in zip(("score_mean", "score_worst", "score_p10"), expected, strict=True):
        assert api.table(run, y=name)["mean"].item() == pytest.approx(value)
    assert any("leave out 4 of 83 test rows" in line for line in summary.warnings) == is_common
    assert not any("cover the test sets" in line for line in summary.warnings)
    if is_common and head == 0:
        logits, y = map(torch.cat, zip(*outputs, strict=True))
        assert summary.roc_auc_mean == pytest.approx(roc_auc_score(y, logits.diff()))
    (file,) = [one for one in write_tables([run.folder], "csv", None) if one.stem == "clients"]
    assert read_csv(file)["accuracy"].tolist() == pytest.approx(clients["accuracy"].tolist(), nan_ok=True)


def test_all_rows_are_scored_if_most_have_no_owner(study):
    run = study.run({"data.strangers": 80})
    assert run.clients.empty
    assert run.devices["accuracy"].count() == 6
    assert not any("leave out" in line for line in run.summary.warnings)


def test_scores_of_clients_outlast_the_coordinator(study, hold, hearsay, shell, tmp_path):
    hold.after(2)
    run = hearsay(tmp_path / "experiment.toml", "method=fedavg", "transport.kind=zmq", "devices=2")
    pids = run.wait_for_round(2)
    run.process.kill()
    run.process.wait()
    hold.release()
    wait_until(lambda: not alive(pids))
    code, _, stderr = shell("report", run.out, "--no-figure")
    assert code == 0, stderr
    ended = api.load(run.out)
    assert ended.clients["num_test"].sum() == 79
    assert ended.summary.score_worst == ended.clients["accuracy"].min()


SLOW_CLIENT = {
    "seed": 1,
    "aggregation.participation": 0.17,
    "training.local_steps": 3,
    "training.batch_size": 8,
    "device.cycles_per_sample": 2e6,
    "device.cpu_hz": [1e9] * 5 + [2e7],
    "device.idle_power_w": 0.1,
    "budget.joules": [1.78] + [100.0] * 5,
}
"""Waiting for this client spends the server's budget after its frames have promised another round."""


@pytest.mark.parametrize(("budget", "lag"), [({"budget.seconds": 0.03}, 0), (SLOW_CLIENT, 1)])
def test_clients_get_the_last_model_when_a_budget_ends_the_run(study, budget, lag):
    run = study.run(SAMPLED | PERSONAL | {"radio.kind": "digital", "rounds": 100} | budget)
    server, *clients = run.devices["num_rounds"]
    assert 0 < server < 100
    assert set(clients) == {server + lag}
    for client, (_, num_test) in enumerate(study.sizes.values()):
        if num_test:
            expected = cross_entropy(*study.logits(run, client, body=0, head=client)).item()
            assert run.clients["test_loss"][client] == pytest.approx(expected, rel=1e-5)
