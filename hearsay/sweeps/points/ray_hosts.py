"""Runs the points of a sweep on the nodes of a Ray cluster, which need no shared disk."""

import os
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from zipfile import ZipFile

from coordinator.control.interrupt import Interrupt
from coordinator.launch.launcher import refuse_objects, require_own_files
from coordinator.launch.local import END_WALL_S
from coordinator.launch.ray import RAY_SETTINGS, connect, link_files, refuse_gpu_list, require_ray
from coordinator.launch.ray_worker import PARTS
from coordinator.launch.resources.footprint import HEADROOM
from coordinator.launch.resources.memory import study_limit_bytes
from coordinator.launch.resources.workers import cores_for_study
from coordinator.launch.trials import Trials
from coordinator.results.outcome import read_summary
from coordinator.results.summary.summary import Summary
from hearsay.sweeps.points.grid import SweepGrid
from hearsay.sweeps.points.point import Point, Watcher
from hearsay.sweeps.points.ray_task import RayPoint, RayResult, run_point
from protocol.errors import BadInput, Interrupted, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import loaded_components
from protocol.experiment.files.toml_file import files_read
from protocol.host.storage.run_files import TUNING

LOOK_WALL_S = 0.5
"""Time between two looks for an interrupt."""
MAX_ATTEMPTS = 4
"""How often Ray starts a point whose worker or node dies."""
TASKS_PER_CORE = 2
"""Tasks that are submitted for each core. The waiting ones keep the nodes busy, and tell an autoscaler."""


class RayHosts:
    """Runs each point as one task, and unpacks the run folder that the task returns."""

    why_not_resumed = "Ray does not copy checkpoints to its nodes"

    def __init__(self, grid: SweepGrid, jobs: int) -> None:
        """Raise BadInput for a sweep that Ray cannot run; jobs: the most points at a time, if above 1."""
        if grid.script:
            raise BadInput(
                "--launcher ray: cannot copy a script and its environment to the nodes; use --part on a "
                "shared disk"
            )
        for point in (grid.tuning or grid).points:
            refuse_objects(point.experiment)
            require_own_files(point.experiment, has_coordinator=False)
            refuse_gpu_list(point.experiment)
        require_ray()
        if (ray := sys.modules.get("ray")) and ray.is_initialized():
            raise BadInput(
                'launcher = "ray": needs a connection of its own, which carries the files; call '
                "ray.shutdown() first, and name the cluster in RAY_ADDRESS"
            )
        self._jobs = jobs
        self._files: dict[object, str] = {}
        """The folder in the tasks' working directory for each set of files."""
        self._nodes: list[Mapping[str, float]] = []
        self._trials = Trials()

    @contextmanager
    def open(self, points: Sequence[Point]) -> Iterator[int]:
        """Connect to the cluster, and send it the files of the points."""
        os.environ.update(RAY_SETTINGS)
        import ray

        try:
            with TemporaryDirectory(prefix="hearsay-") as folder:
                excludes = self._link(points, Path(folder))
                experiments = (point.experiment for point in points)
                projects = (
                    one.folder for one in experiments if loaded_components(one, has_coordinator=False)
                )
                connect(Path(folder), excludes, next(projects, ""))
            self._nodes = [node["Resources"] for node in ray.nodes() if node["Alive"]]
            for point in points:
                point_needs(point.experiment, self._nodes)
            num_cores = int(sum(node.get("CPU", 0) for node in self._nodes))
            yield min(len(points), self._jobs if self._jobs > 1 else TASKS_PER_CORE * num_cores)
        finally:
            ray.shutdown()

    def run(self, point: Point, out: Path, slot: int, watcher: Watcher, interrupt: Interrupt) -> Summary:
        """Run a point on the node that Ray chooses."""
        cores, num_gpus = point_needs(point.experiment, self._nodes)
        files = self._files[_files_key(point.experiment)]
        task = RayPoint(point.experiment, files, str(out), point.chooses_workers, cores, num_gpus)
        most_bytes = largest_memory_bytes(self._nodes, cores, num_gpus)
        result = _run_task(task, min(self._estimated_bytes(point), most_bytes), interrupt)
        for line in result.lines:
            watcher.say(line)
        with ZipFile(BytesIO(result.archive)) as archive:
            archive.extractall(out)
        if result.failure:
            raise RunError(result.failure)
        return read_summary(out)

    def _estimated_bytes(self, point: Point) -> int:
        """Return the memory that a run needs; 0 if this host cannot tell."""
        try:
            limit = study_limit_bytes(point.experiment, self._trials, chooses_workers=point.chooses_workers)
        except BadInput, RunError, OSError:  # the run itself reports what is wrong, with its logs
            return 0
        return limit // HEADROOM  # Ray only schedules by the request, and does not enforce it

    def _link(self, points: Sequence[Point], folder: Path) -> list[str]:
        """Link the files of all points into a folder; return patterns for the results among them."""
        self._files = {}
        excludes = []
        for point in points:
            if (key := _files_key(point.experiment)) in self._files:
                continue
            files = self._files[key] = f"{PARTS}/{len(self._files)}"
            (folder / files).mkdir(parents=True)
            link_files(point.experiment, folder / files, has_coordinator=False)
            excludes.append(f"/{files}/runs/")
            study = _study_folder(point)
            if point.experiment.folder and study.is_relative_to(point.experiment.folder):
                inner = study.relative_to(point.experiment.folder).as_posix()
                excludes.append(f"/{files}/" + re.sub(r"([][*?\\])", r"\\\1", inner) + "/")
        return excludes


def point_needs(experiment: Experiment, nodes: Sequence[Mapping[str, float]]) -> tuple[int, int]:
    """Return the cores and the GPUs to reserve for a run; raises BadInput if no node can run it."""
    threads = experiment.runtime.torch_threads
    needs_gpus = experiment.devices if experiment.transport.kind == "nccl" else 0
    num_gpus = needs_gpus or int(experiment.may_use_gpus and any(node.get("GPU") for node in nodes))
    cores = max((int(node.get("CPU", 0)) for node in nodes if node.get("GPU", 0) >= num_gpus), default=0)
    if cores < threads:
        gpus = f" and {num_gpus} GPUs" * bool(num_gpus)
        raise BadInput(f"--launcher ray: no node of this cluster has {threads} CPUs{gpus} for a run; add one")
    return min(cores, cores_for_study(experiment)), num_gpus


def largest_memory_bytes(nodes: Sequence[Mapping[str, float]], cores: int, num_gpus: int) -> int:
    """Return the most memory of a node with these cores and GPUs; a larger request would wait forever."""
    fitting = (node for node in nodes if node.get("CPU", 0) >= cores and node.get("GPU", 0) >= num_gpus)
    return int(max(node.get("memory", 0) for node in fitting))


def _run_task(point: RayPoint, memory_bytes: int, interrupt: Interrupt) -> RayResult:
    """Wait for the result of a task; raises Interrupted or RunError."""
    import ray

    needs = {"num_cpus": point.cores, "num_gpus": point.num_gpus, "memory": memory_bytes or None}
    task = ray.remote(**needs, max_retries=MAX_ATTEMPTS - 1)(run_point).remote(point)
    while not ray.wait([task], timeout=LOOK_WALL_S)[0]:
        if interrupt.count:
            ray.cancel(task)  # not by force, so that the task ends its devices
            ray.wait([task], timeout=END_WALL_S)
            raise Interrupted
    try:
        result: RayResult = ray.get(task)
    except ray.exceptions.RayError as error:
        reason = str(error).strip().rpartition("\n")[2]
        raise RunError(f"its task of Ray failed: {reason}") from error
    return result


def _files_key(experiment: Experiment) -> object:
    return experiment.folder, experiment.devices, tuple(files_read(experiment).items())


def _study_folder(point: Point) -> Path:
    """Return the folder of the whole sweep, which also has its tuning runs."""
    sweep = point.folder.parents[1]
    return sweep.parent if sweep.name == TUNING else sweep
