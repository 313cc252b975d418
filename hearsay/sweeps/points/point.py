"""A point, which is one run of a study, its result, and the display of its progress."""

from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path
from time import time_ns
from typing import TYPE_CHECKING, Protocol

from coordinator.launch.scripts.user_script import UserScript
from coordinator.results.summary.summary import Summary
from hearsay.sweeps.points.inputs import find_inputs
from protocol.experiment.experiment import Experiment

if TYPE_CHECKING:  # readers of results do not load the server
    from coordinator.control.recorder import View


@dataclass(frozen=True)
class Point:
    """One experiment of a list."""

    title: str
    experiment: Experiment
    folder: Path
    """Folder of the finished run; it never contains a part of a run."""
    script: UserScript | None = None
    """None for built-in devices."""
    chooses_workers: bool = False
    """Whether the user has left open which devices share a process."""
    planned_ns: int = field(default_factory=time_ns, compare=False)

    def inputs(self) -> dict[str, Path]:
        """Return the files and folders that it may read, besides data and those that a run copies."""
        return find_inputs(self.experiment, self.script, self.folder)

    def model_folders(self) -> list[Path]:
        """Return the paths of its initial model and its teacher, and all folders that contain them."""
        names = (self.experiment.model.start_from, self.experiment.task.teacher)
        return [folder for name in names if name for folder in (Path(name), *Path(name).parents)]


@dataclass(frozen=True)
class Result:
    """Result of a point: a summary, or the reason for its failure."""

    summary: Summary | None
    failure: str = ""
    before: bool = False
    """Whether an earlier call or another process finished the point."""


class Watcher(Protocol):
    """Displays the progress of a list of runs; `watch` is called in the thread of the run."""

    def watch(self, point: Point) -> "AbstractContextManager[View]":
        """Create the view of a run that starts."""

    def say(self, line: str) -> None:
        """Show a line about the study, unless it has been shown before."""

    def tick(self) -> None:
        """Draw if it is time to."""
