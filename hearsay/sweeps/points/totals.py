"""The results of a point with stages: the scores of the last one, and the costs of all."""

from pathlib import Path

from coordinator.results.outcome import read_summary
from coordinator.results.summary.summary import Summary
from protocol.errors import BadInput
from protocol.experiment.files.stages import earlier_stages

_JOULES = ("joules", "joules_compute", "joules_tx", "joules_rx", "joules_idle", "joules_extra")
COSTS = ("rounds", "wall_s", "air_s", "bytes_sent", "tx_bytes", "packets_sent", "packets_lost", *_JOULES)
"""The fields of a summary that add up over stages."""
_FAULTS = ("valid", "invalid_reason", "devices_diverged", "devices_lost", "frames_missing_wall")


def earlier_summaries(point: Path) -> dict[Path, Summary]:
    """Return the summaries of the training stages before the run in `point`, by folder; raises BadInput."""
    summaries = {}
    for name, folder in earlier_stages(point).items():
        try:
            summaries[folder] = read_summary(folder)
        except (OSError, ValueError) as error:
            raise BadInput(f"{point}: its stage {name} is missing from {folder}; repeat the study") from error
    return summaries


def with_earlier_stages(summary: Summary, point: Path) -> Summary:
    """Add the costs and faults of earlier training stages to a run's summary; raises BadInput."""
    stages = [*earlier_summaries(point).values(), summary]
    if len(stages) == 1:
        return summary
    update: dict[str, object] = {}
    for name in COSTS:
        values = [getattr(stage, name) for stage in stages]
        update[name] = None if None in values else sum(values)
    if faulty := min(
        (stage for stage in stages if not stage.is_sound), key=lambda one: one.valid, default=None
    ):
        update |= {name: getattr(faulty, name) for name in _FAULTS}
    return summary.model_copy(update=update)
