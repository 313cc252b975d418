"""Names of files in a run folder that devices and the coordinator share."""

import re
from pathlib import Path

EXPERIMENT = "experiment.toml"
SWEEP_RECORD = "sweep.json"
STAGES = ".stages"
"""The earlier stages of the points of a study. It is hidden, so that `STUDY/*` names only results."""
TUNING = "tuning"
POINTS = "points"
"""The folder of the runs of a sweep."""
PARTIAL = "partial"
"""The suffix of the folder of an unfinished run of a study."""
REPLACED = ".replaced"
"""The folder of repeated runs and of earlier exports. It is hidden, so that `STUDY/*` omits them."""
CHECKPOINTS = "checkpoints"
WORK = "work"
"""The folder below which the scripts of a baseline, a sweep or a benchmark have their working folder."""
EXPORTED_WEIGHTS = "model.safetensors"
"""The tensors in the folder of an exported model."""
SAMPLE = "sample.txt"
"""What the model of device 0 does, as text; only some tasks have it."""
_DRAFT = re.compile(r"\.((device-|personal-|sample\.txt).*\.[0-9a-f]{8}|tmp[a-zA-Z0-9]{6})")
"""The temporary names of `temporary_path` for the files of a device, and those of safetensors."""
PRIVACY = "-privacy.json"
"""End of the names of the records of privacy, which must survive a power failure."""
DECISION_OFFSETS = "decision_offsets"
"""In the metadata of a personal model: a JSON list of what `task.decision_rule` adds to its logits."""
LACKS_FINAL_ROUNDS = "lacks_final_rounds"
"""In the metadata of a device's parameters, if they lack some of `validation.final_rounds`."""
NOT_SHARED = "not_shared"
"""In the metadata of a device's parameters: a JSON list of the tensors that are local or frozen, if any."""


def folder_id(run_dir: str | Path) -> str:
    """Return what distinguishes a run folder from all others, its copies included; empty if there is none.

    It is the same on all hosts that share the folder.
    """
    try:
        experiment = (Path(run_dir) / EXPERIMENT).stat()
    except OSError:
        return ""
    return f"{experiment.st_ino}-{experiment.st_ctime_ns}"


def parameters_file(device: int) -> str:
    """Return the name of the file with a device's final parameters."""
    return f"device-{device}.safetensors"


def personal_file(device: int) -> str:
    """Return the name of the file with a model that a device has fine-tuned or trained alone."""
    return f"personal-{device}.safetensors"


def verdict_file(device: int) -> str:
    """Return the name of the file that says whether joining has helped a device, and which model it uses."""
    return f"device-{device}-verdict.json"


def privacy_file(device: int) -> str:
    """Return the name of the file with the privacy that a device has spent."""
    return f"device-{device}{PRIVACY}"


def checkpoint_file(run_dir: str | Path, device: int, rounds: int) -> Path:
    """Return the path of a device's checkpoint after so many rounds."""
    return Path(run_dir) / CHECKPOINTS / f"device-{device}-{rounds}.safetensors"


def script_checkpoint_file(folder: Path, device: int) -> Path:
    """Return the path of the one model that a device stores for its script."""
    return folder / CHECKPOINTS / f"device-{device}-script.safetensors"


def device_of_checkpoint(file: str) -> int:
    """Return the device of a `checkpoint_file`."""
    return int(Path(file).name.split("-")[1])


def find_checkpoints(run_dir: str | Path) -> dict[int, list[int]]:
    """Return for each device after how many rounds it has checkpoints, in ascending order."""
    found: dict[int, list[int]] = {}
    for file in (Path(run_dir) / CHECKPOINTS).glob("device-*-*.safetensors"):
        device, _, rounds = file.stem.removeprefix("device-").partition("-")
        if device.isdecimal() and rounds.isdecimal():
            found.setdefault(int(device), []).append(int(rounds))
    return {device: sorted(rounds) for device, rounds in found.items()}


def remove_drafts(run_dir: str | Path) -> None:
    """Remove the files that processes were writing when they were killed."""
    for folder in (Path(run_dir), Path(run_dir) / CHECKPOINTS):
        for file in folder.glob(".*"):
            if _DRAFT.fullmatch(file.name):  # a site folder may also have files of the user
                file.unlink(missing_ok=True)
