"""One point of a sweep as a task of Ray: a whole run on one node, which returns the run's folder."""

import os
from contextlib import nullcontext
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from zipfile import ZipFile

from coordinator.control.interrupt import Interrupt
from coordinator.launch.launcher import LocalLauncher
from coordinator.launch.resources.gpus import VISIBLE
from coordinator.launch.resources.host_share import HostShare
from coordinator.launch.trials import Trials
from coordinator.results.folder.run_folder import store_experiment
from coordinator.results.log.events import Event
from coordinator.run import run
from protocol.errors import HearsayError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import files_of_devices, with_files, with_parts_in

_trials = Trials()
"""Ray reuses a worker for further points of the same sweep."""


@dataclass(frozen=True)
class RayPoint:
    """What a node needs to run a point."""

    experiment: Experiment
    """It has the paths of the host of the sweep."""
    files: str
    """The folder with the copies of its files, relative to the working directory of the task."""
    out: str
    """The folder that will get the run on the host of the sweep."""
    chooses_workers: bool
    cores: int
    num_gpus: int


@dataclass(frozen=True)
class RayResult:
    """What a node returns."""

    archive: bytes
    """The run folder as a ZIP file; that of a failed run has its logs."""
    failure: str
    lines: tuple[str, ...]
    """Lines for the user about the placement."""


class _NoView:
    shows_scores = False

    def show(self, event: Event) -> None:
        """Ignore an event."""

    def tick(self) -> None:
        """Draw nothing."""


def run_point(point: RayPoint) -> RayResult:
    """Run a point in a temporary folder of this node."""
    if not point.num_gpus:  # without a reservation, newer versions of Ray leave all GPUs visible
        os.environ[VISIBLE] = ""
    lines: list[str] = []
    share = HostShare(num_runs=max(1, int(HostShare().cores() // point.cores)))
    launcher = LocalLauncher(
        share=share, trials=_trials, chooses_workers=point.chooses_workers, say=lines.append
    )
    with TemporaryDirectory(prefix="hearsay-", ignore_cleanup_errors=True) as temporary:
        # The names mark the run as a point, whose last checkpoint a longer run can share.
        out = Path(temporary, *Path(point.out).parts[-2:]).resolve()
        failure = ""
        try:
            here = with_parts_in(point.experiment, Path(point.files).absolute(), has_coordinator=False)
            summary = run(here, out, lambda: nullcontext(_NoView()), Interrupt(), launcher).summary
            store_experiment(out, _with_paths_of(point.experiment, here), summary.run_id)
        except (HearsayError, OSError) as error:
            failure = str(error).replace(str(out), point.out)
        return RayResult(_archive(out), failure, tuple(lines))


def _with_paths_of(original: Experiment, here: Experiment) -> Experiment:
    """Return the experiment as the host of the sweep would store it: only copied files are this node's."""
    paths = {key: str(file) for key, file in files_of_devices(original).items()}
    return with_files(here, paths | {"folder": original.folder})


def _archive(folder: Path) -> bytes:
    content = BytesIO()
    with ZipFile(content, "w", strict_timestamps=False) as archive:
        for path in sorted(folder.rglob("*")):
            archive.write(path, path.relative_to(folder))
    return content.getvalue()
