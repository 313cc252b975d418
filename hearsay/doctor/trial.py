"""A run of two real devices, which finds the obstacles that no other check knows."""

import sys
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory

from coordinator.control.interrupt import Interrupt
from coordinator.launch.resources.programs import Command, Commands
from hearsay.doctor.finding import Finding, green, red, yellow
from hearsay.doctor.launchers import INSTALLED
from protocol.experiment.experiment import Experiment

TRIAL_WALL_S = 90.0
SETTINGS = """\
devices = 2
rounds = 1
data = {{ kind = "synthetic", num_samples = 200 }}
model.kind = "mlp"
resources.gpus = "none"
transport.kind = "{transport}"
"""


def run_trial(experiment: Experiment, interrupt: Interrupt) -> str:
    """Run one round on the CPU, over the transport of an experiment; return why that failed, or nothing.

    Raises Interrupted after a signal.
    """
    transport = "gloo" if experiment.transport.kind == "nccl" else experiment.transport.kind
    with TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        return run_once(SETTINGS.format(transport=transport), Path(folder), interrupt, TRIAL_WALL_S)


def run_once(settings: str, folder: Path, interrupt: Interrupt, wall_s: float, **variables: str) -> str:
    """Run an experiment, into `run` in a folder; return why that failed, or nothing."""
    file, out = folder / "trial.toml", folder / "run"
    file.write_text(settings, encoding="utf-8")
    # A run that is killed leaves files in these places.
    variables |= dict.fromkeys(("XDG_STATE_HOME", "TMPDIR"), str(folder))
    run = Command(
        (sys.executable, "-P", "-m", "coordinator", "run", str(file), "--out", str(out), "--no-figure"),
        wall_s,
        variables,
    )
    with Commands.started({"run": run}) as commands:
        answer = commands.answers(interrupt).get("run")
    if answer is None:
        return "no process can be started"
    if answer.fault:
        reason = answer.fault.removeprefix("hearsay: ").partition(f"; see {folder}")[0]
        others = (line for line in _last_lines(out) if line.removeprefix("node: ") not in reason)
        return "; ".join([reason, *others])
    num_models = len(list(out.glob("device-*.safetensors")))
    if num_models < tomllib.loads(settings)["devices"]:  # a run succeeds with those that are left
        return "; ".join(["a device was lost", *_last_lines(out)])
    return ""


def trial(fault: str | None) -> Finding:
    """Judge the trial run; None: there was none."""
    if fault is None:
        return yellow("trial", "not run")
    if fault:
        remedy = "fix other red checks first; `hearsay run` keeps the output of devices in its run folder"
        return red("trial", fault, remedy, INSTALLED)
    return green("trial", "two devices trained and exchanged parameters")


def _last_lines(out: Path) -> list[str]:
    """Return the last line that each device printed, since its log is about to be removed."""
    texts = [log.read_text(encoding="utf-8", errors="replace").strip() for log in out.rglob("*.log")]
    return sorted({text.splitlines()[-1] for text in texts if text})
