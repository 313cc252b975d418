"""`data.clients`: devices that stand in for another client in each round."""

import re
from collections import Counter, defaultdict
from copy import deepcopy

import numpy as np
import pytest
import torch

import hearsay
from coordinator.centralized import centralized
from hearsay.planning.plan import make_plan
from node.commands.describe import describe
from node.learning.supervised import Classification
from protocol.errors import BadInput
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.participation import cohort
from tests.support.rehearsal import SMALL, rehearse, seen

GLOBAL_MODEL = "device-0.safetensors"
NUM_CLIENTS = 8
COHORT = 3
IDEAL = ("radio.kind=ideal",)
UNEQUAL = ("data.partition=quantity", "data.dirichlet_alpha=2", "data.min_samples_per_device=2")
WEIGHTED = (*UNEQUAL, "training.device_weights=samples")
STATION = "aggregation.server_trains=false"
CLEAR = ("radio.snr=given", "radio.snr_db=200", "radio.fading=none")


def standing_in(*settings, clients=NUM_CLIENTS, table=SMALL):
    devices = COHORT + (STATION in settings)
    usual = ("method=fedavg", f"devices={devices}", f"data.clients={clients}")
    return with_overrides(deepcopy(table), [*usual, *settings], source="test")


def device_per_client(*settings, table=SMALL):
    devices = NUM_CLIENTS + (STATION in settings)
    usual = ("method=fedavg", f"devices={devices}", f"aggregation.participation={COHORT / NUM_CLIENTS}")
    return with_overrides(deepcopy(table), [*usual, *settings], source="test")


def clients_of(run, device):
    return [report.client for report in run.reports[device]]


def persons():
    """Return 8 persons with 3 to 10 samples; the first feature is the person, the second the sample."""
    groups = np.repeat(np.arange(NUM_CLIENTS), np.arange(NUM_CLIENTS) + 3)
    x = np.column_stack((groups, np.arange(len(groups)))).astype(np.float32) / 64
    y = np.arange(len(groups)) % 2
    return hearsay.Dataset(x, y, test_x=x, test_y=y, groups=groups)


def lazy_persons():
    data = persons()
    items = torch.utils.data.StackDataset(torch.from_numpy(data.x), torch.from_numpy(data.y))
    return hearsay.Dataset(items, test_x=items, groups=data.groups)


def of_device(device):
    data = persons()
    x, y = data.x[data.groups == device], data.y[data.groups == device]
    return hearsay.Dataset(x, y, x[: device % 3], y[: device % 3])


def lazy_of_device(device):
    data = of_device(device)
    items = torch.utils.data.StackDataset(torch.from_numpy(data.x), torch.from_numpy(data.y))
    return hearsay.Dataset(items, test_x=items)


def by_remainder(labels, num_devices):
    return [np.arange(first, len(labels), num_devices) for first in range(num_devices)]


def adagrad(parameters):
    return torch.optim.Adagrad(parameters, lr=0.1)


def signs(parameters):
    return torch.optim.Adam(parameters, lr=0.1, betas=(0.0, 0.0))


class Noisy(Classification):
    """Draws noise for the samples, and drops one."""

    def prepare(self, data, generator):
        return hearsay.Samples((data.x + torch.randn(data.x.shape, generator=generator))[1:], data.y[1:])


class Watching(Classification):
    """Records the samples of each step, and a draw of the global generator."""

    def loss(self, model, batch):
        person, sample = (batch.x * 64).round().long().T.tolist()
        seen["steps"].append((frozenset(person), tuple(sample), torch.rand(()).item()))
        return super().loss(model, batch)


def with_dropout():
    return torch.nn.Sequential(torch.nn.Linear(8, 16), torch.nn.Dropout(), torch.nn.Linear(16, 3))


def with_batch_norm():
    norm = torch.nn.BatchNorm1d(8)
    norm.num_batches_tracked = None  # which counts the steps of the device
    return torch.nn.Sequential(norm, torch.nn.Linear(8, 3))


def own_data(function):
    """Return the small experiment with one client for each person of a data function."""
    data = {"kind": f"{__file__}:{function}", "partition": "groups", "min_samples_per_device": 1}
    return SMALL | {"data": data}


def own_model(function):
    return SMALL | {"model": {"kind": f"{__file__}:{function}"}}


@pytest.mark.parametrize(
    ("settings", "table"),
    [
        (("data.partition=shards",), SMALL),
        ((*WEIGHTED, STATION, "method=fedprox"), SMALL),
        ((*WEIGHTED, "data.partition=dirichlet", "method=fedadam", "training.schedule=cosine"), SMALL),
        ((*WEIGHTED, "aggregation.rule=median", "data.holdout=0.2"), SMALL),
        ((f"data.partition={__file__}:by_remainder", "method=fedavgm", "transport.bucket_bytes=64"), SMALL),
        ((*WEIGHTED, STATION, f"task.kind={__file__}:Noisy"), SMALL),
        (("training.device_weights=samples",), own_data("persons")),
        (("training.device_weights=samples", STATION), own_data("lazy_persons")),
        (WEIGHTED, own_model("with_batch_norm")),
    ],
    ids=["shards", "station", "fedadam", "median", "custom", "prepare", "groups", "lazy", "batch norm"],
)
def test_with_full_batches_the_global_model_is_that_of_a_device_per_client(settings, table):
    settings = (*settings, *IDEAL, "training.batch_size=1000")
    ours, theirs = (rehearse(make(*settings, table=table)) for make in (standing_in, device_per_client))
    np.testing.assert_allclose(ours.parameters[GLOBAL_MODEL], theirs.parameters[GLOBAL_MODEL], atol=1e-5)


@pytest.mark.parametrize("radio", ["radio.kind=analog", "radio.kind=digital"])
@pytest.mark.parametrize("station", [(), (STATION,)])
def test_a_clear_radio_weighs_the_clients_of_each_round(radio, station):
    ideal = rehearse(standing_in(*WEIGHTED, *station, *IDEAL))
    on_air = rehearse(standing_in(*WEIGHTED, *station, radio, *CLEAR))
    np.testing.assert_allclose(on_air.parameters[GLOBAL_MODEL], ideal.parameters[GLOBAL_MODEL], atol=1e-4)


@pytest.mark.parametrize(
    ("optimiser", "first_step"),
    [
        ("training.momentum=0.9", "training.momentum=0"),
        ("training.optimiser=adamw", f"training.optimiser={__file__}:signs"),
        (f"training.optimiser={__file__}:adagrad", f"training.optimiser={__file__}:signs"),
    ],
    ids=["momentum", "adamw", "custom"],
)
def test_an_optimiser_starts_anew_in_each_round(optimiser, first_step):
    """With one step per round, it acts like the stateless optimiser that has the same first step."""
    settings = (*IDEAL, "training.local_steps=1", "model.hidden=[]", "training.learning_rate=0.1")
    ours, stateless = (rehearse(standing_in(*settings, one)) for one in (optimiser, first_step))
    np.testing.assert_allclose(ours.parameters[GLOBAL_MODEL], stateless.parameters[GLOBAL_MODEL], atol=1e-4)


def watched_steps(*settings):
    """Return a run with one epoch per round, and the steps that each person has taken in it."""
    seen["steps"] = []
    watching = (f"task.kind={__file__}:Watching", "training.batch_size=2", "device.cycles_per_sample=1000")
    table = own_data("persons") | {"training": {"local_epochs": 1, "evaluate_every": 0}}
    run = rehearse(standing_in(*watching, *settings, table=table))
    steps = defaultdict(list)
    for (person,), *step in seen["steps"]:
        steps[person].append(tuple(step))
    return run, steps


def test_a_device_trains_on_the_client_that_it_reports_and_pays_for_its_samples():
    run, steps = watched_steps(STATION, "radio.access=csma", "device.cpu_hz=[1e9,1e6,2e6,4e6]")
    assert set(clients_of(run, 0)) == {None}
    turns = Counter(client for device in (1, 2, 3) for client in clients_of(run, device))
    for person, own in steps.items():
        samples = Counter(sample for batch, _ in own for sample in batch)
        assert list(samples.values()) == [turns[person]] * (person + 3)
    for device, cpu_hz in ((1, 1e6), (2, 2e6), (3, 4e6)):
        for report in run.reports[device]:
            assert report.local_steps == -(-(report.client + 3) // 2)
            assert report.cost.compute_air_s == pytest.approx(1000 * (report.client + 3) / cpu_hz)


def test_batches_and_global_draws_depend_on_client_and_round_but_not_on_the_device(monkeypatch):
    _, steps = watched_steps(*IDEAL)
    monkeypatch.setattr("node.builtin.stand_in.cohort", lambda *arguments: cohort(*arguments)[::-1])
    assert watched_steps(*IDEAL)[1] == steps
    draws = [draw for own in steps.values() for _, draw in own]
    assert len(set(draws)) == len(draws)
    most = max(steps, key=lambda person: len(steps[person]))
    assert len({batch for batch, _ in steps[most]}) > -(-(most + 3) // 2)


def test_every_client_is_equally_likely_on_every_device():
    experiment = standing_in()
    cohorts = np.array([cohort(experiment, round_) for round_ in range(2400)])
    assert all(len(set(one)) == COHORT for one in cohorts)
    for of_device in cohorts.T:
        np.testing.assert_allclose(np.bincount(of_device), 300, atol=65)  # four standard deviations
    assert cohort(standing_in("seed=2"), 0) != tuple(cohorts[0])


def test_unchosen_clients_spend_nothing():
    few, many = (rehearse(standing_in("training.batch_size=4", clients=clients)) for clients in (4, 20))
    assert [few.joules(device) for device in range(COHORT)] == [
        many.joules(device) for device in range(COHORT)
    ]


@pytest.mark.parametrize(
    "settings",
    [
        ("method=fedadam", "training.momentum=0.9", "training.schedule=linear", "radio.packet_loss=0.2"),
        (STATION, "radio.kind=analog", "training.optimiser=adamw", f"task.kind={__file__}:Noisy"),
    ],
)
def test_a_run_resumes_with_equal_bits(settings):
    experiment = standing_in(*WEIGHTED, *settings, "training.batch_size=4", table=own_model("with_dropout"))
    whole = rehearse(experiment, checkpoint_every=1)
    resumed = rehearse(experiment, resumes=(whole, 5), seed=1)
    assert resumed.ledgers() == {device: reports[5:] for device, reports in whole.ledgers().items()}
    np.testing.assert_equal(resumed.parameters, whole.parameters)


def test_the_centralized_baseline_pools_all_clients_and_takes_the_samples_of_a_round(monkeypatch):
    monkeypatch.setattr("coordinator.centralized.describe", describe)
    table = own_data("persons")
    experiment = standing_in("training.batch_size=6", "training.local_steps=16", STATION, table=table)
    pooled = centralized(experiment, [0, 6, 6, 6])
    assert pooled.training.local_steps == 16 * COHORT * (3 + 4 + 5 + 5 * 6) / NUM_CLIENTS / 6
    assert rehearse(pooled).starts[0].cost_estimate.local_steps == pooled.training.local_steps
    assert sum(describe(pooled).samples_per_class[0]) == len(persons().y)


def test_the_plan_has_the_clients_and_the_costs_of_the_mean_one():
    table = own_data("persons") | {"training": {"local_epochs": 1, "batch_size": 2}}
    plan = make_plan(standing_in(STATION, table=table), describer=describe)
    assert plan.clients == NUM_CLIENTS
    assert list(map(sum, plan.samples_per_class)) == list(range(3, 11))
    assert [work.local_steps_first for work in plan.run.devices] == [0, 3, 3, 3]
    assert any("assumes the mean client, but clients have 3 to 10" in line for line in plan.warnings)
    assert re.search(r"clients +│ +8 │", str(plan))
    assert "server, 3 of 8 clients" in plan.model_dump_json()


@pytest.mark.parametrize(
    ("function", "clients"), [("persons", "all"), ("of_device", NUM_CLIENTS), ("lazy_of_device", NUM_CLIENTS)]
)
def test_natural_clients_need_no_further_setting(function, clients):
    settings = (*IDEAL, STATION, "training.device_weights=samples")
    table = SMALL | {"data": {"kind": f"{__file__}:{function}"}}
    experiment = standing_in(*settings, clients=clients, table=table)
    ours, theirs = rehearse(experiment), rehearse(standing_in(*settings, table=own_data("persons")))
    np.testing.assert_array_equal(ours.parameters[GLOBAL_MODEL], theirs.parameters[GLOBAL_MODEL])
    plan = make_plan(experiment, describer=describe)
    assert (plan.clients, list(map(sum, plan.samples_per_class))) == (NUM_CLIENTS, list(range(3, 11)))
    assert not any("optimistic for new groups" in line for line in plan.warnings)


@pytest.mark.parametrize(
    ("settings", "table", "message"),
    [
        (["data.clients=21"], SMALL, "data.clients = 21: 160 training samples cannot give 21 clients 8 each"),
        (["data.clients=all"], own_data("of_device"), "takes `device`.*; set the number of clients"),
        (["data.partition=shards"], own_data("of_device"), "takes `device`.*; remove this setting"),
        (["data.clients=all", "devices=9"], own_data("persons"), "too few for 9 devices; lower devices"),
        (["data.clients=all", "data.partition=iid"], SMALL, 'needs data.partition = "groups"'),
        (["data.clients=9"], own_data("persons"), "8 groups are too few for 9 clients; lower data.clients"),
        (["data.min_samples_per_device=4"], own_data("persons"), "client has only 3 samples.* data.clients"),
    ],
)
def test_messages_about_the_partition_speak_of_clients(settings, table, message):
    with pytest.raises(BadInput, match=message):
        describe(standing_in(*settings, table=table))
