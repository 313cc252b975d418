"""Calibration rounds: measurements of the devices, their cost, and the resulting constants."""

import json
import shutil
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from scipy.stats import norm

from coordinator.control.interrupt import Interrupt
from coordinator.results.folder.run_folder import RunFolder
from hearsay.planning.calibration import calibration_round, run_calibration, with_constants_from
from node.learning.training import Trainer, sketch
from node.workloads.models.build import build
from protocol.errors import BadInput, Interrupted
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import load as load_experiment
from protocol.experiment.sections.learning import Data, Model, Training
from protocol.theory.calibration import CalibrationSums, variance_of_two
from protocol.wire.messages.from_device import SKETCH_SIZE
from tests.support import ROOT
from tests.support.data import share, share_of
from tests.support.runs import COMPUTE_AIR_S

N = 4
DIGITS = Data(kind="digits", partition="dirichlet", dirichlet_alpha=0.5)
SOFTMAX = Model(kind="mlp", hidden=())


def shares():
    return [share(DIGITS, device, N, seed=1) for device in range(N)]


def trainer_of(mine, *, device=0, batch_size=32, learning_rate=0.1):
    model = build(SOFTMAX, tuple(mine.train.x.shape[1:]), 10, seed=1)
    training = Training(batch_size=batch_size, learning_rate=learning_rate)
    return Trainer(model, mine, training, seed=1, device=device), model


def gradients(mine, x):
    """Return each sample's gradient, shape (num_samples, num_values), and input, in double precision."""
    z = np.hstack(
        [
            mine.train.x.reshape(len(mine.train.y), -1).numpy().astype(np.float64),
            np.ones((len(mine.train.y), 1)),
        ]
    )
    weights = np.hstack([x[:640].reshape(10, 64), x[640:, None]]).astype(np.float64)
    logits = z @ weights.T
    p = np.exp(logits - logits.max(axis=1, keepdims=True))
    p /= p.sum(axis=1, keepdims=True)
    p[np.arange(len(mine.train.y)), mine.train.y.numpy()] -= 1
    each = p[:, :, None] * z[:, None, :]
    return np.concatenate([each[:, :, :64].reshape(len(z), -1), each[:, :, 64]], axis=1), z


def test_calibration_does_not_change_training():
    [mine, *_] = shares()
    (one, x), (other, y) = trainer_of(mine), trainer_of(mine)
    measured = one.calibrate(0)
    assert torch.equal(x.x, y.x)
    assert measured.took.samples == 3 * 32
    assert one.local_sgd(3).loss == other.local_sgd(3).loss
    assert torch.equal(x.x, y.x)


def test_upper_bound_of_smoothness():
    """With all samples in a batch the secant is that of F_i: at most lambda_max(mean z z') / 2 (Boehning)."""
    for mine in shares():
        trainer, model = trainer_of(mine, batch_size=10_000)
        _, z = gradients(mine, model.x.numpy())
        largest = np.linalg.eigvalsh(z.T @ z / len(z))[-1] / 2
        secants = []
        for round_ in range(5):
            calibration = trainer.calibrate(round_).calibration
            secants.append(calibration.secant)
            assert calibration.difference_norm_sq < 1e-10  # twice the same batch
            trainer.local_sgd(20)
        assert 0.04 * largest < max(secants) < largest


def test_secant_of_quadratic_loss():
    """With two classes and one pixel near the logit 0, the loss is a parabola up to fourth order."""
    x = torch.full((8, 1), 0.7)
    mine = share_of(x, torch.arange(8) % 2, x, torch.arange(8) % 2)
    model = build(SOFTMAX, (1,), 2, seed=1)
    model.x.zero_()
    model.x[0] = 0.01  # avoids a zero gradient
    trainer = Trainer(model, mine, Training(batch_size=8, learning_rate=1e-2), seed=1, device=0)
    # Along (1, -1) the Hessian (diag(p) - p p') x (z z') has the eigenvalue 1/2 ||z||^2.
    assert trainer.calibrate(0).calibration.secant == pytest.approx((0.7**2 + 1) / 2, rel=1e-3)


def test_gradient_variance():
    """For b out of n samples without replacement it is s^2 / b (n - b) / (n - 1)."""
    [mine, *_] = shares()
    trainer, model = trainer_of(mine)
    each, _ = gradients(mine, model.x.numpy())
    n, mean = len(each), each.mean(axis=0)
    expected = ((each - mean) ** 2).sum(axis=1).mean() / 32 * (n - 32) / (n - 1)
    found = np.array([trainer.calibrate(round_).calibration.difference_norm_sq for round_ in range(600)]) / 2
    width = norm.isf(0.005) * found.std() / np.sqrt(len(found))
    assert abs(found.mean() - expected) < width < 0.1 * expected


def test_sketch_is_linear_and_unbiased():
    rng = np.random.default_rng(3)
    one, other = rng.standard_normal((2, 5000), dtype=np.float32)
    together = np.array(sketch(one + other, 1, 0))
    assert together == pytest.approx(np.array(sketch(one, 1, 0)) + np.array(sketch(other, 1, 0)), abs=1e-4)
    assert sketch(one, 1, 0) == sketch(one, 1, 0) != sketch(one, 1, 1)
    norms = np.array([(np.array(sketch(one, 1, round_)) ** 2).sum() for round_ in range(400)])
    true = float((one.astype(np.float64) ** 2).sum())
    width = norm.isf(0.005) * norms.std() / np.sqrt(len(norms))
    assert abs(norms.mean() - true) < width
    assert norms.std() < 1.2 * np.sqrt(2 / SKETCH_SIZE) * true


def test_heterogeneity_from_sketches():
    """Heterogeneity and mean gradient at one model, over 400 rounds, within 99 % intervals of both."""
    trainers = [(mine, *trainer_of(mine, device=device)) for device, mine in enumerate(shares())]
    true = np.array([gradients(mine, model.x.numpy())[0].mean(axis=0) for mine, _, model in trainers])
    mean = true.mean(axis=0)
    singles = [
        CalibrationSums().add(
            calibration_round([trainer.calibrate(round_).calibration for _, trainer, _ in trainers])
        )
        for round_ in range(400)
    ]
    for name, expected in (
        ("sum_heterogeneity", ((true - mean) ** 2).sum(axis=1).mean()),
        ("sum_mean_gradient_sq", (mean**2).sum()),
    ):
        values = np.array([getattr(single, name) for single in singles])
        width = norm.isf(0.005 / 2) * values.std() / np.sqrt(len(values))
        assert abs(values.mean() - expected) < width < 0.1 * expected


def test_secant_without_gradient():
    x = torch.zeros((8, 1))
    mine = share_of(x, torch.arange(8) % 2, x, torch.arange(8) % 2)
    model = build(SOFTMAX, (1,), 2, seed=1)
    model.x.zero_()
    calibration = Trainer(model, mine, Training(batch_size=8), seed=1, device=0).calibrate(0).calibration
    assert (calibration.secant, calibration.difference_norm_sq) == (None, 0.0)
    assert variance_of_two(calibration.difference_norm_sq) == 0


def test_calibration_with_budget_is_refused(small):
    with pytest.raises(
        BadInput, match=r"budget.joules.* in advance.* training.calibration_rounds = 2.* --calibrate"
    ):
        load_experiment(small, ("training.calibration_rounds=2", "budget.joules=9"))


@pytest.mark.processes
def test_calibration_in_a_run(shell, small, whole_run):
    run = whole_run("training.calibration_rounds=2")
    for report in run.events("report"):
        measures = report["round"] < 2
        assert (report["calibration"] is not None) == measures
        expected_s = COMPUTE_AIR_S * (4 if measures else 1)
        assert report["cost"]["compute_air_s"] == pytest.approx(expected_s, rel=1e-12)
        assert report["cost"]["compute_j"] == pytest.approx(expected_s / COMPUTE_AIR_S * 6.4e-3, rel=1e-12)
    same = whole_run()
    losses = [[report["loss"] for report in one.events("report")] for one in (run, same)]
    assert sorted(losses[0]) == sorted(losses[1])
    code, stdout, stderr = shell("plan", small, "--from", run.out, "--json")
    assert code == 0, stderr
    theory = json.loads(stdout)["theory"]
    assert theory["constants"]["source"] == str(run.out)
    assert theory["constants"]["missing"] == []
    sums = CalibrationSums()
    calibrations = [report["calibration"] for report in run.events("report") if report["calibration"]]
    largest = max(calibration["secant"] for calibration in calibrations)
    assert theory["constants"]["smoothness"] == largest
    assert theory["bounds"] is not None
    assert sums.num_rounds == 0


@pytest.mark.processes
def test_unsuitable_runs_are_refused(shell, small, whole_run, tmp_path):
    for run, settings, fault in (
        (
            whole_run().out,
            (),
            "its devices measured no gradients; repeat it with training.calibration_rounds = 5",
        ),
        (
            whole_run("training.calibration_rounds=2").out,
            ("--set", "model.hidden=[8]"),
            "this run had a different task (model differs); use a run with the same data, model, task, "
            "devices",
        ),
        (tmp_path / "nothing", (), "not the folder of a run"),
    ):
        code, stdout, stderr = shell("plan", small, "--from", run, *settings)
        assert (code, stdout, len(stderr.splitlines())) == (2, "", 1), stderr
        assert fault in stderr


def test_bad_calibration_options(shell, small):
    for options, fault in (
        (
            ("--from", "run", "--calibrate", "3"),
            "--from, --calibrate: both set the constants of the bounds",
        ),
        (("--calibrate", "0"), "--calibrate 0: expected a whole number from 1 to 10,000"),
        (("--calibrate", "10001"), "--calibrate 10001: expected a whole number from 1 to 10,000"),
        (("--calibrate", "few"), "--calibrate few: expected a whole number from 1 to 10,000"),
    ):
        code, _, stderr = shell("plan", small, *options)
        assert (code, len(stderr.splitlines())) == (2, 1)
        assert fault in stderr


@pytest.mark.processes
def test_calibration_on_digits(shell, tmp_path):
    """Softmax regression on digits: L <= 5.7 in closed form, zeta^2 from the gradients of all samples."""
    file = tmp_path / "digits.toml"
    file.write_text(
        'devices = 4\n[graph]\nkind = "complete"\n[model]\nkind = "mlp"\nhidden = []\n'
        '[data]\npartition = "dirichlet"\n[theory]\ntarget = 0.5\n[training]\nlearning_rate = 0.01\n'
        'local_steps = "adaptive"\n[budget]\njoules = 3\n'
    )
    code, stdout, stderr = shell("plan", file, "--calibrate", "8", "--json")
    assert code == 0, stderr
    theory = json.loads(stdout)["theory"]
    found = theory["constants"]
    each = [gradients(mine, build(SOFTMAX, (1, 8, 8), 10, seed=1).x.numpy())[0] for mine in shares()]
    true = np.array([of_one.mean(axis=0) for of_one in each])
    heterogeneity = ((true - true.mean(axis=0)) ** 2).sum(axis=1).mean()
    assert found["source"] == "8 calibration rounds"
    assert 0.2 < found["smoothness"] <= 5.7
    # Eight rounds at the first few models deviate by about a tenth.
    assert found["heterogeneity"] == pytest.approx(heterogeneity, rel=0.3)
    assert found["initial_gap"] == pytest.approx(np.log(10), rel=0.2)
    assert theory["bounds"]["learning_rate_at_most"] > 0
    assert theory["bounds"]["complexity"]["rounds"] > 1


def test_interrupted_calibration(small, monkeypatch):
    """An interrupted run returns like a finished one."""
    interrupt = Interrupt()

    def stopped(*_):
        interrupt.count += 1

    monkeypatch.setattr("hearsay.planning.calibration.run", stopped)
    with pytest.raises(Interrupted):
        run_calibration(load_experiment(small), 3, interrupt)


def test_constants_from_run_with_custom_components(tmp_path, monkeypatch):
    """The run has a copy of their file, which is the same as long as its content is."""
    file = Path(shutil.copytree(ROOT / "examples", tmp_path / "examples")) / "har.toml"
    with RunFolder.create(load_experiment(file), tmp_path / "run"):
        pass
    monkeypatch.setattr(
        "hearsay.planning.calibration._reports", lambda _: [SimpleNamespace(calibration=True)]
    )
    monkeypatch.setattr("hearsay.planning.calibration._with_constants", lambda experiment, *_: experiment)
    assert with_constants_from(load_experiment(file), tmp_path / "run") == load_experiment(file)
    with file.with_suffix(".py").open("a") as code:
        code.write("# changed")
    with pytest.raises(BadInput, match="data differs"):
        with_constants_from(load_experiment(file), tmp_path / "run")


def test_constants_from_empty_folder(tmp_path):
    with pytest.raises(BadInput, match="not the folder of a run"):
        with_constants_from(Experiment(), tmp_path)
