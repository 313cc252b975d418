"""Estimates the constants of the convergence bounds from gradients that devices measured.

The measurements are those of a finished run or of calibration rounds. Devices report random sketches of
gradients instead of the gradients: a sketch is linear and preserves norms in the mean.
"""

import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy as np

from coordinator.control.interrupt import Interrupt
from coordinator.results.log.event_log import read_events
from coordinator.results.log.events import Event
from coordinator.run import run
from protocol.errors import BadInput, Interrupted
from protocol.experiment.checks.trace import trace_key
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.resolve import parse
from protocol.experiment.files.stages import last_stage
from protocol.experiment.files.toml_file import by_content
from protocol.stored.reading import stored_experiment
from protocol.theory.calibration import CalibrationRound, CalibrationSums, variance_of_two
from protocol.wire.messages.from_device import Calibration, Report

NUM_BATCHES = 2
"""Minibatches averaged in each gradient."""
TASK_KEYS = ("data", "model", "task", "devices")
"""Keys that define a learning task. Constants of another task do not apply."""


class NullView:
    """A view that shows nothing, for calibration rounds."""

    shows_scores = False

    @classmethod
    @contextmanager
    def opened(cls) -> "Iterator[NullView]":
        """Open the view."""
        yield cls()

    def show(self, event: Event) -> None:
        """Ignore an event."""

    def tick(self) -> None:
        """Draw nothing."""


def run_calibration(experiment: Experiment, num_rounds: int, interrupt: Interrupt) -> Experiment:
    """Run calibration rounds of an experiment; return it with the constants that they gave.

    All devices take single SGD steps from a common model, with exact averaging over an ideal radio. Raises
    BadInput, Interrupted or RunError as a run does.
    """
    with tempfile.TemporaryDirectory() as folder:
        calibration = _calibration_experiment(experiment, num_rounds)
        outcome = run(calibration, Path(folder) / "calibration", NullView.opened, interrupt)
        if interrupt.count:  # only some of the rounds were completed
            raise Interrupted
        if outcome.summary.devices_diverged:
            raise BadInput(f"--calibrate {num_rounds}: {outcome.summary.invalid_reason}")
        reports = _reports(Path(folder) / "calibration")
    return _with_constants(experiment, reports, f"--calibrate {num_rounds}")


def with_constants_from(experiment: Experiment, run_dir: Path) -> Experiment:
    """Return an experiment with the constants that the devices of a finished run measured.

    Raises BadInput if run_dir is not the folder of a run, or if the run had another task or measured nothing.
    """
    run_dir = last_stage(run_dir)
    reports = _reports(run_dir)
    if not any(report.calibration for report in reports):
        raise BadInput(
            f"--from {run_dir}: its devices measured no gradients; repeat it with "
            f"training.calibration_rounds = 5, or use --calibrate 5 instead"
        )
    ran = stored_experiment(run_dir)
    for key in TASK_KEYS:
        if _by_content(ran, key) != _by_content(experiment, key):
            raise BadInput(
                f"--from {run_dir}: this run had a different task ({key} differs); use a run with the same "
                f"{', '.join(TASK_KEYS)}"
            )
    return _with_constants(experiment, reports, f"--from {run_dir}")


def _by_content(experiment: Experiment, key: str) -> tuple[object, dict[str, bytes]]:
    """Return a key or section, and the content of its custom components: a run has copies of their files."""
    nameless, files = by_content(experiment)
    return getattr(nameless, key), {name: file for name, file in files.items() if name.startswith(f"{key}.")}


def _calibration_experiment(experiment: Experiment, num_rounds: int) -> Experiment:
    table = experiment.model_dump()
    table["rounds"] = num_rounds
    table["training"] |= {
        "local_steps": 1,
        "local_epochs": 0,
        "calibration_rounds": num_rounds,
        "optimiser": "sgd",
        "momentum": 0.0,
        "allow_divergence": False,
        "evaluate": "all",
        "evaluate_every": 0,
    }
    if experiment.data.clients:
        raise BadInput("--calibrate: the bounds do not cover a server with data.clients; plan without it")
    table["aggregation"] = {"kind": "tree", "epoch_rounds": num_rounds}
    if experiment.codec.compresses:  # calibration needs exact means
        table["codec"] = {}
    table["attack"] = ()
    table["policy"] = {}
    if experiment.transport.in_step:
        table["transport"] = {}
    table["radio"] = {"kind": "ideal"}
    table["device"] |= {"frequency": "fixed"}
    table["budget"] = {}
    table["mobility"] = {}
    graph = experiment.graph  # a tree needs two-way links that stay, and a trace may be too short
    if (
        trace_key(experiment)
        or graph.has_edges_by_round
        or graph.sleep_share
        or experiment.has_one_way_weights
    ):
        table["graph"] = {}
    table["log"] = {}
    table["runtime"] |= {"clock": "virtual", "site_files": "coordinator"}
    return parse(table, source=f"--calibrate {num_rounds}")


def _reports(run_dir: Path) -> list[Report]:
    return [event for event in read_events(run_dir) if isinstance(event, Report)]


def _with_constants(experiment: Experiment, reports: Iterable[Report], source: str) -> Experiment:
    sums = CalibrationSums()
    rounds: dict[int, list[Calibration]] = {}
    for report in reports:
        if report.calibration is not None:
            rounds.setdefault(report.round, []).append(report.calibration)
    for _, measured in sorted(rounds.items()):
        if len(measured) == experiment.devices:
            sums = sums.add(calibration_round(measured))
    if not sums.num_rounds or not sums.largest_secant:
        raise BadInput(
            f"{source}: has no round in which all devices measured gradients and updated their parameters"
        )
    constants = sums.constants(least_loss=experiment.theory.loss_floor)
    if not constants.initial_gap:
        raise BadInput(
            f"theory.loss_floor = {experiment.theory.loss_floor:g}: must be below the initial loss, "
            f"{sums.initial_loss:.3g}"
        )
    found = {
        "smoothness": constants.smoothness,
        "gradient_variance": constants.gradient_variance,
        "heterogeneity": constants.heterogeneity,
        "initial_gap": constants.initial_gap,
    }
    return experiment.model_copy(update={"theory": experiment.theory.model_copy(update=found)})


def calibration_round(measured: list[Calibration]) -> CalibrationRound:
    """Combine the measurements of all devices in one round."""
    sketches = np.array([calibration.sketch for calibration in measured])
    return CalibrationRound(
        losses=[calibration.loss for calibration in measured],
        gradient_norms_sq=(sketches**2).sum(axis=1).tolist(),
        gradient_variances=[variance_of_two(calibration.difference_norm_sq) for calibration in measured],
        num_batches=[NUM_BATCHES] * len(measured),
        mean_gradient_norm_sq=float((sketches.mean(axis=0) ** 2).sum()),
        secants=[calibration.secant for calibration in measured if calibration.secant is not None],
    )
