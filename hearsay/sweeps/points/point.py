"""A point, which is one run of a study, its result, and the display of its progress."""

from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path
from time import time_ns
from typing import TYPE_CHECKING, Protocol

from coordinator.launch.scripts.user_script import UserScript
from coordinator.results.summary.summary import Summary
from coordinator.stages import check_earlier, continued
from hearsay.sweeps.points.inputs import find_inputs
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.host.storage.run_files import STAGES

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
    earlier: Mapping[str, Experiment] = field(default_factory=dict)
    """The stages before this one, by name."""
    follows: Mapping[str, Path] = field(default_factory=dict)
    """The run folders of these stages, once `runs` has placed them."""
    planned_ns: int = field(default_factory=time_ns, compare=False)

    @property
    def chooses_workers(self) -> bool:
        """Whether devices may be grouped into processes automatically, as the user has set no grouping."""
        return self.experiment.origins.leaves_placement_open

    def runs(self, study: Path) -> "list[Point]":
        """Split this run into one run per training stage, each continuing earlier ones; raises BadInput."""
        if not self.earlier:
            return [self]
        if self.script:
            raise BadInput(f"{self.title}: a script runs one stage; choose it by --set stage=NAME")
        runs: list[Point] = []
        folders: dict[str, Path] = {}
        for number, (name, stage) in enumerate([*self.earlier.items(), ("", self.experiment)], start=1):
            check_earlier(name or str(number), stage, list(folders))
            title, folder = self.title, self.folder
            if name:
                title, folder = (
                    f"{title}, stage {name}",
                    study.resolve() / STAGES / f"{folder.name},stage={number}",
                )
            runs.append(Point(title, continued(stage, folders), folder, follows=dict(folders)))
            folders[name] = folder
        return runs

    def inputs(self) -> dict[str, Path]:
        """Return the files and folders that it may read, besides data and those that a run copies."""
        return find_inputs(self.experiment, self.script, self.folder)

    def model_folders(self) -> list[Path]:
        """Return the paths of this run's initial model, teacher and earlier stages, and their parents."""
        names = [
            self.experiment.model.start_from,
            self.experiment.task.teacher,
            *map(str, self.follows.values()),
        ]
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
