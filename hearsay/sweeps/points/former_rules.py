"""Sweeps that releases up to 0.3 began, in which a server ignored the `aggregation.rule` of the file."""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from hearsay.sweeps.points.folder import RECORD, read_record
from hearsay.sweeps.points.grid import GridPoint, SweepGrid
from protocol.errors import BadInput
from protocol.experiment.files.inactive import without_inactive
from protocol.host.notes import note
from protocol.stored.reading import stored_experiment
from protocol.stored.version import check_format

FIRST_FORMAT_WITH_RULES = 4


def as_begun(grid: SweepGrid, out: Path | None) -> SweepGrid:
    """Return the grid with the weighted mean on its servers, if the folder has such a run of those releases.

    Otherwise that run would be replaced, or averaged with seeds that use another rule.
    """
    if out is None or not any(map(_has_rule_on_server, grid.points)) or not _has_former_server(out):
        return grid
    note(
        f"warning: {out}: an earlier release began this sweep, so its servers keep aggregation.rule = "
        "weighted_mean; name a new folder to apply the rule to them"
    )
    points = (_with_mean(point) if _has_rule_on_server(point) else point for point in grid.points)
    return replace(grid, points=tuple(points))


def _has_rule_on_server(point: GridPoint) -> bool:
    aggregation = point.experiment.aggregation
    return aggregation.kind == "server" and aggregation.rule != "weighted_mean"


def _has_former_server(out: Path) -> bool:
    for point in read_record(out).points if (out / RECORD).is_file() else ():
        with suppress(OSError, ValueError, BadInput):  # the point is unfinished or damaged
            is_former = (check_format(out / point.folder) or 0) < FIRST_FORMAT_WITH_RULES
            if is_former and stored_experiment(out / point.folder).aggregation.kind == "server":
                return True
    return False


def _with_mean(point: GridPoint) -> GridPoint:
    aggregation = point.experiment.aggregation.model_copy(update={"rule": "weighted_mean"})
    experiment = point.experiment.model_copy(update={"aggregation": aggregation})
    return replace(point, experiment=without_inactive(experiment))
