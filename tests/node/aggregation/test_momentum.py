"""Quasi-global momentum and outer steps in the real round loop, on quadratic losses."""

import numpy as np
import pytest
import torch

from coordinator.network.network import lay_out
from coordinator.network.stability.outer_steps import outer_rate_limit
from node.aggregation.correction import OuterStep, create_corrector
from node.host.checkpoint import read_checkpoint, write_checkpoint
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from tests.support.devices import ring
from tests.support.quadratic import QUADRATIC
from tests.support.rehearsal import rehearse

N, ETA = 4, 0.05
W = ring(N)
DEVICE, PLACE = np.indices((N, 8))
A, B = 0.5 + (3 * DEVICE + 5 * PLACE) % 8 / 8, (5 * DEVICE + 3 * PLACE) % 8 - 3.5
QUASI_GLOBAL, OUTER = "aggregation.correction=quasi_global", "aggregation.correction=outer"


def experiment(*settings):
    return load(QUADRATIC, (f"devices={N}", f"data.num_samples={N}", *settings))


def final(*settings):
    """Return the parameters of all devices after a run, shape (num_devices, 8)."""
    found = rehearse(experiment(*settings)).parameters
    return np.stack([found[name].ravel() for name in sorted(found)])


def test_quasi_global_momentum_as_in_its_paper():
    x, m = np.zeros_like(B), np.zeros_like(B)
    for _ in range(12):
        mixed = W @ (x - ETA * (0.8 * m + A * (x - B)))
        x, m = mixed, 0.8 * m + 0.2 * (x - mixed) / ETA
    got = final("rounds=12", QUASI_GLOBAL, "aggregation.quasi_global_momentum=0.8")
    np.testing.assert_allclose(got, x, atol=1e-5)


@pytest.mark.long
def test_quasi_global_momentum_rests_where_plain_gossip_does():
    """There x = W (x - eta a (x - b)), for each coordinate; ordinary momentum rests elsewhere."""
    rest = [
        np.linalg.solve(np.eye(N) - W * (1 - ETA * a), ETA * W @ (a * b))
        for a, b in zip(A.T, B.T, strict=True)
    ]
    got = final("rounds=130", QUASI_GLOBAL, "aggregation.quasi_global_momentum=0.6")
    np.testing.assert_allclose(got, np.transpose(rest), atol=1e-4)


@pytest.mark.parametrize(
    ("momentum", "rate", "nesterov"), [(0, 1, False), (0.5, 0.7, False), (0.9, 0.7, True)]
)
def test_outer_step_is_torchs_sgd(momentum, rate, nesterov):
    """With momentum 0 and rate 1, that is plain gossip."""
    x = torch.zeros(N, 8, dtype=torch.float64)
    outer = torch.optim.SGD([x], lr=rate, momentum=momentum, nesterov=nesterov)
    for _ in range(8):
        y = B + (1 - ETA * A) ** 5 * (x.numpy() - B)
        x.grad = x - torch.from_numpy(W @ y)
        outer.step()
    keys = {"momentum": momentum, "rate": rate, "nesterov": str(nesterov).lower()}
    got = final(
        "rounds=8", "training.local_steps=5", OUTER, *(f"aggregation.outer_{k}={v}" for k, v in keys.items())
    )
    np.testing.assert_allclose(got, x, atol=1e-5)


@pytest.mark.parametrize("nesterov", [False, True])
@pytest.mark.parametrize("steps", [1, 3])
def test_outer_steps_are_refused_just_where_they_diverge(nesterov, steps):
    settings = (
        OUTER,
        f"aggregation.outer_nesterov={str(nesterov).lower()}",
        f"aggregation.gossip_steps={steps}",
    )
    usual = experiment(*settings)
    limit = outer_rate_limit(lay_out(usual).weights, usual.aggregation)

    def disagreement(rate):
        x, outer = torch.eye(N, dtype=torch.float64), OuterStep(0.5, rate, nesterov=nesterov)
        for _ in range(300):
            x = outer.after(x, x.clone(), torch.from_numpy(W).matrix_power(steps) @ x, 1.0)
        return x.std(0).max()

    assert disagreement(0.98 * limit) < 1e-3 < 1e3 < disagreement(1.02 * limit)
    lay_out(experiment(*settings, f"aggregation.outer_rate={0.98 * limit}"))
    with pytest.raises(BadInput, match=rf"outer_rate = .* diverges .* below {limit:.3g}$"):
        lay_out(experiment(*settings, f"aggregation.outer_rate={1.02 * limit}"))


@pytest.mark.parametrize("kind", [QUASI_GLOBAL, OUTER])
def test_momentum_is_in_checkpoints(kind, tmp_path):
    first, second = (create_corrector(experiment(kind), beta=0.0) for _ in range(2))
    first.correct_(torch.ones(3), torch.zeros(3), torch.zeros(3))
    write_checkpoint(tmp_path / "saved", {"corrector": first.state_dict()})
    second.load_state_dict(read_checkpoint(tmp_path / "saved", torch.device("cpu"))["corrector"])
    results = []
    for corrector in (first, second):
        corrector.correct_(u := torch.full((3,), 2.0), torch.ones(3), torch.ones(3))
        results.append(u if corrector.bias is None else corrector.bias)
    assert torch.equal(*results)


def test_exact_diffusion_with_momentum_that_begins_anew():
    """In three steps with momentum 0.9, a constant gradient counts 1 + 1.9 + 2.71 times."""
    x, bias = np.zeros_like(B), np.zeros_like(B)
    for _ in range(6):
        y, velocity = x, 0.0
        for _ in range(3):
            velocity = 0.9 * velocity + A * (y - B) + bias
            y = y - ETA * velocity
        x = W @ y
        bias = bias + 0.4 * (y - x) / (5.61 * ETA)
    momentum = ("training.momentum=0.9", "training.reset_momentum=true", "training.local_steps=3")
    np.testing.assert_allclose(final("rounds=6", "aggregation.correction_step=0.4", *momentum), x, atol=1e-5)
