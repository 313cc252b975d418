"""Settings that have no use if each device is the user's own script: `training.loop = "script"`."""

from pathlib import Path

from protocol.errors import BadInput
from protocol.experiment.unchecked import UncheckedExperiment

LOOP = "training.loop"
SCRIPT = "script"
FOR_SCRIPT = f"{LOOP}={SCRIPT}"
"""The override that makes any file one for scripts."""

_OWN = "the script has its own data, model, loss and optimiser"
_REPLACED = {
    "rounds": "the script's loop ends the run",
    **dict.fromkeys(("data", "model", "task", "training", "validation"), _OWN),
    "budget": "Hearsay cannot limit the script's steps",
    "theory": "the bounds hold for the built-in trainer",
}
"""Setting or section that only the built-in trainer reads -> why a script has no use for it."""
PARTITION_SETTINGS = ("partition", "dirichlet_alpha", "shards_per_device", "min_samples_per_device")
"""The settings of `[data]` that `hearsay.shard` reads."""
_KEPT = (
    LOOP,
    *(f"data.{name}" for name in PARTITION_SETTINGS),
    "data.clients",  # refused, since a script would silently run without its clients
    "model.local",
    "model.shared",
    "training.allow_divergence",
    "training.batch_size",
    "training.device_weights",
    "training.local_steps",
    "training.local_wall_s",
)


def why_replaced(key: str) -> str:
    """Return why a script has no use for a setting; empty if the setting also applies to scripts."""
    return "" if key in _KEPT else _REPLACED.get(key) or _REPLACED.get(key.partition(".")[0], "")


def require_known_model(experiment: UncheckedExperiment, run_dir: Path) -> None:
    """Raise BadInput unless Hearsay can rebuild the model of a run from its tensors."""
    if experiment.has_script:
        raise BadInput(
            f"{run_dir}: its devices were scripts, so Hearsay cannot build the model; load "
            f"device-N.safetensors into yours, or the mean that hearsay export --model writes"
        )
