"""The saved model has the reported score, however the run ends."""

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch.nn.functional import cross_entropy

import hearsay
from protocol.experiment.participation import server_of
from tests.laws.experiments import SERVER, runs_of
from tests.laws.parts import NUM_CLIENTS, Plain, rows


def saved_model(run, device):
    model = Plain()
    model.load_state_dict(load_file(run.folder / f"device-{device}.safetensors"))
    return model


def loss_of(model, clients):
    *_, x, y = (torch.tensor(np.concatenate(part)) for part in zip(*map(rows, clients), strict=True))
    return cross_entropy(model(x), y).item()


def expected_losses(run, settings):
    """Return the test loss of each client, or of each device if they have a common test set."""
    experiment = run.experiment
    devices = range(experiment.devices)
    if settings.get("data.kind") == "parts:common" and "model.local" in settings:  # the rows are dealt out
        dealt = {device: run.test_samples(device) for device in devices}
        common = np.concatenate([rows(client)[-2] for client in range(NUM_CLIENTS)])
        assert sorted(torch.cat([one.x for one in dealt.values()]).tolist()) == sorted(common.tolist())
        return {
            device: cross_entropy(saved_model(run, device)(one.x), one.y).item()
            for device, one in dealt.items()
        }
    if settings.get("data.kind") == "parts:common":
        return {device: loss_of(saved_model(run, device), range(NUM_CLIENTS)) for device in devices}
    if settings.get("data.kind") == "parts:grouped":
        is_central = experiment.scores_clients_centrally
        return {
            one.client: loss_of(
                saved_model(run, server_of(experiment, one.device) if is_central else one.device),
                [int(one.name)],
            )
            for one in run.clients.itertuples()
        }
    return {device: loss_of(saved_model(run, device), [device]) for device in devices}


@pytest.mark.long
def test_saved_models_have_the_reported_scores(runs):
    for run in map(hearsay.load, (runs.whole, runs.stopped)):
        summary = run.summary
        # Only a script can score its own model, and it has no chance after a stop or the final average.
        is_replaced = summary.how == "stopped" or run.experiment.aggregation.final_average
        assert bool(summary.scored_model) == (runs.has_script and is_replaced), runs.settings
        if summary.scored_model:
            continue
        expected = expected_losses(run, runs.settings)
        has_clients = not run.clients.empty
        table = run.clients.set_index("client") if has_clients else run.devices
        if runs.has_script:  # a client that lacks the server's model logs nothing
            table = run.rounds.groupby("device").tail(1).set_index("device")
        reported = table["test_loss"].dropna().to_dict()
        assert reported, runs.settings
        assert reported == pytest.approx({one: expected[one] for one in reported}, rel=1e-5), runs.settings
        if has_clients and summary.how == "finished":
            assert reported.keys() == set(table.index), runs.settings
        if not run.experiment.scores_clients_centrally and not runs.has_script:
            weights = table["num_test"][list(reported)] if has_clients else None
            mean = np.average(list(reported.values()), weights=weights)
            assert summary.metrics_mean["test_loss"] == pytest.approx(mean, rel=1e-4), runs.settings


@pytest.mark.long
def test_clients_that_score_themselves_end_with_the_model_of_their_server(runs):
    run = hearsay.load(runs.whole)
    experiment, rounds = run.experiment, run.devices["num_rounds"]
    scores_itself = "model.local" in runs.settings or runs.settings.get("data.kind") == "parts:own"
    for client in range(experiment.devices) if experiment.aggregation.num_servers and scores_itself else ():
        server = server_of(experiment, client)
        if rounds[client] >= rounds[server] and not runs.has_script:  # else its own budget has ended first
            assert saved_model(run, client).body.weight.equal(saved_model(run, server).body.weight), (
                client,
                runs.settings,
            )


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, 7], ids=["built-in", "script"])
def test_a_stop_leaves_no_local_steps_in_the_models_of_a_server_and_its_clients(
    seed, shell, once, forked_python
):
    runs = runs_of(seed, shell, once, forked_python, [[SERVER | {"radio.kind": "ideal"}]])
    run = hearsay.load(runs.stopped)
    assert run.summary.how == "stopped"
    models = [saved_model(run, device).body.weight.tolist() for device in range(NUM_CLIENTS)]
    rounds = run.summary.rounds_of_scripts or run.devices["num_rounds"]
    assert all(one == models[0] for one, done in zip(models, rounds, strict=True) if done == rounds[0])
