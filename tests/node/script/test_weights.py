"""Scripts whose devices count by their samples."""

import copy

import pytest
import torch
from torch import nn
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import hearsay
from tests.support.rehearsal import rehearse, scripted

X = torch.randn(90, 4, generator=torch.Generator().manual_seed(0))
Y = X[:, :3].argmax(1)


def train(model, x, y, num_steps, after_step=lambda: None):
    optimiser = torch.optim.SGD(model.parameters(), lr=0.3)
    for _ in range(num_steps):
        optimiser.zero_grad()
        nn.functional.cross_entropy(model(x), y).backward()
        optimiser.step()
        after_step()
    return parameters_to_vector(model.parameters()).detach()


@pytest.mark.parametrize("kind", ["gossip", "tree", "server"])
def test_a_script_equals_a_plain_loop_of_fedavg(kind):
    experiment = scripted(
        training={"device_weights": "samples"},
        aggregation={"kind": kind},
        graph={"kind": "complete"},
        radio={"kind": "ideal"},
    )
    parts, mean, found = torch.arange(90).split([10, 20, 60]), nn.Linear(4, 3), {}

    def script(device):
        model, mine = copy.deepcopy(mean), parts[device]
        with hearsay.join(model, num_samples=len(mine)) as peer:
            train(model, X[mine], Y[mine], 3, peer.step)
            peer.average(exact=True)
            train(model, X[mine], Y[mine], 3, peer.step)
        found[device] = parameters_to_vector(model.parameters()).detach()

    run = rehearse(experiment, script=script)
    for num_steps in (2, 1, 2, 1):
        x = sum(len(one) / 90 * train(copy.deepcopy(mean), X[one], Y[one], num_steps) for one in parts)
        vector_to_parameters(x, mean.parameters())
    torch.testing.assert_close(found, dict.fromkeys(range(3), x))
    assert not any(report.warnings for reports in run.reports.values() for report in reports)


@pytest.mark.parametrize("num_samples", [None, 0, 2.5, torch.ones(3)])
def test_weights_need_a_number_of_samples(num_samples):
    with pytest.raises(hearsay.BadInput, match=r"num_samples=len\(dataset\)"):
        rehearse(
            scripted(training={"device_weights": "samples"}),
            script=lambda _: hearsay.join(nn.Linear(4, 3), num_samples=num_samples),
        )
