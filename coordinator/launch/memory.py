"""Whether a run with a pretrained model or a long trace fits into the memory of this host."""

from coordinator.launch.footprint import footprint, trace_bytes
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.trace import trace_key
from protocol.host.cgroup import free_memory_bytes
from protocol.host.notes import note
from protocol.wire.messages import Survey

TOLERANCE = 4 / 3
"""Factor by which the estimate may be too high."""


def require_memory(experiment: Experiment, survey: Survey) -> None:
    """Raise BadInput if the devices cannot fit; warn if they may not."""
    needed, free = footprint(experiment, survey).memory_bytes, free_memory_bytes()
    lighter = {"all": "model.train = lora", "lora": "model.train = head"}.get(experiment.model.train)
    line = (
        f"model.name = {experiment.model.name}: {experiment.devices} devices need about {needed / 1e9:.3g} "
        f"GB of memory, and {free / 1e9:.3g} GB are free; use fewer devices, a smaller training.batch_size, "
        f"or {lighter or 'a smaller model'}"
    )
    _require(needed, free, line)


def require_memory_for_trace(experiment: Experiment) -> None:
    """Raise BadInput if the devices' copies of a trace cannot fit; warn if they may not.

    This also holds for devices on other hosts, since their start messages wait here together.
    """
    if needed := experiment.devices * trace_bytes(experiment):
        free = free_memory_bytes()
        line = (
            f"{trace_key(experiment)}: each of the {experiment.devices} devices gets the trace of all, which "
            f"takes about {needed / 1e9:.3g} GB of memory, and {free / 1e9:.3g} GB are free; use fewer "
            "rounds, fewer devices (trace.devices), or a trace with fewer rows"
        )
        _require(needed, free, line)


def _require(needed: int, free: int, line: str) -> None:
    if needed > TOLERANCE * free:
        raise BadInput(line)
    if needed > free:
        note(f"warning: {line}")
