"""What commands share that use a trained model, and so need torch."""

import os
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

import typer

from protocol.errors import BadInput

if TYPE_CHECKING:
    from protocol.experiment.experiment import Experiment


def named_device(context: typer.Context, device: int) -> int | None:
    """Return the value of --device; None if the user has not given it."""
    source = context.get_parameter_source("device")
    return None if source and source.name == "DEFAULT" else device


def find_trained(run_dir: Path, device: int | None) -> "tuple[Path, Experiment, int]":
    """Return folder, experiment and device of a run or its last stage; raises BadInput without a model.

    device: None: that of a site folder, else 0.
    """
    from protocol.experiment.checks.script import require_known_model
    from protocol.experiment.files.stages import last_stage
    from protocol.host.storage.run_files import parameters_file
    from protocol.stored.reading import stored_experiment
    from protocol.stored.site import read_site

    run_dir = last_stage(run_dir)
    experiment = stored_experiment(run_dir)
    require_known_model(experiment, run_dir)
    site = read_site(run_dir)
    if device is None:
        device = site.device if site else 0
    if site and device != site.device:
        raise BadInput(f"--device {device}: {run_dir} is the site folder of device {site.device}")
    if not 0 <= device < experiment.devices:
        raise BadInput(f"--device {device}: {run_dir} has the devices 0 to {experiment.devices - 1}")
    if not (run_dir / parameters_file(device)).is_file():
        if experiment.runtime.site_files == "local":
            raise BadInput(
                f"{run_dir}: with runtime.site_files = local, the model of device {device} is in its site "
                f"folder; name that folder, on its host"
            )
        raise BadInput(
            f"{run_dir}: has no parameters of device {device}; the run is in progress or has failed"
        )
    return run_dir, experiment, device


def hand_to_node(*arguments: str) -> NoReturn:
    """Replace this process by one that loads torch, and keeps the terminal. Ctrl-C waits for its modules."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    os.execv(sys.executable, [sys.executable, "-P", "-m", "node", *arguments])  # noqa: S606
