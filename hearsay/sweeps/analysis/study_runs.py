"""The runs of a figure or a table, with the settings and the code that their folders contain.

`sweep.json` only contributes the axes: a run folder may be older or newer than that record.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from hashlib import sha256
from pathlib import Path

from coordinator.launch.scripts import user_script
from coordinator.launch.scripts.launcher import OUTPUTS
from coordinator.results.folder.run_folder import COMPARE, COPIES, has_run
from coordinator.results.outcome import read_summary
from coordinator.results.summary.summary import Summary
from hearsay.sweeps.analysis.frames import Cell, to_cell, run_settings
from hearsay.sweeps.points.axes import SEED
from hearsay.sweeps.points.folder import RECORD, read_record
from hearsay.sweeps.points.grid import Settings, describe
from hearsay.sweeps.points.inputs import INPUTS
from hearsay.sweeps.points.record import PointRecord, SweepRecord
from protocol.data.stored import read_data
from protocol.errors import BadInput
from protocol.experiment.files.stages import last_stage
from protocol.host.storage.run_files import POINTS
from protocol.stored.reading import read_object

VARIANT = "variant"
COMMAND = "command"
"""The name under which the command of a script counts as a setting."""
_OF_COMPARE = re.compile(r"(.+),seed=\d+")
"""The name of a run folder of `hearsay.compare`."""


@dataclass(frozen=True, eq=False)
class StudyRun:
    """A run, or a point of a sweep that has no run."""

    folder: Path
    axes: Settings = field(default_factory=dict)
    """Its values of the swept keys."""
    sweep: Path | None = None
    record: SweepRecord | None = None
    point: PointRecord | None = None
    settings: Mapping[str, Cell] = field(default_factory=dict)
    """All stored settings; empty for a point without a run."""
    files: Mapping[str, str] = field(default_factory=dict)
    """The hash of each copied file and of each file of a script, by name."""
    summary: Summary | None = None

    @property
    def exists(self) -> bool:
        """Whether there is a run."""
        return bool(self.settings)

    @property
    def is_recorded(self) -> bool:
        """Whether `sweep.json` has the result of this very run, which its duration identifies."""
        numbers = self.point and self.point.numbers
        return bool(numbers and self.summary and numbers.wall_s == self.summary.wall_s)

    @property
    def tuned(self) -> dict[str, Cell]:
        """The value of each tuned setting."""
        if not (self.point and self.record and self.record.tuning and self.exists):
            return {}
        awaits_choice = not self.point.tuned and self.point.state != "finished"
        keys = self.record.tuning.keys if awaits_choice else self.point.tuned
        # A run does not store keys such as `method`, which stand for several settings.
        return {key: self.settings.get(key, self.point.tuned.get(key)) for key in keys}

    @property
    def title(self) -> str:
        """What captions call it."""
        return describe(self.axes) if self.point else self.folder.name


def read_study_runs(folders: Sequence[Path], names: Sequence[str] = ()) -> list[StudyRun]:
    """Read runs, and all points of sweeps; names: the variant of each run. Raises BadInput."""
    record_of = cache(read_record)
    runs: dict[Path, StudyRun] = {}
    for number, folder in enumerate(folders):
        place = folder.resolve()
        if (folder / RECORD).is_file():
            found = _points(folder, record_of(folder))
        elif place.parent.name == POINTS and (place.parents[1] / RECORD).is_file():
            found = [_named_point(place, record_of(place.parents[1]))]
        else:
            compared = _OF_COMPARE.fullmatch(place.name) if place.parent.name != POINTS else None
            name = names[number] if names else compared and compared[1]
            found = [_read(StudyRun(last_stage(folder), {VARIANT: name} if name else {}))]
        for run in found:
            runs.setdefault(run.folder.resolve(), run)
    return list(_with_common_paths(list(runs.values())))


def _points(sweep: Path, record: SweepRecord) -> list[StudyRun]:
    runs = [StudyRun(sweep / one.folder, one.settings, sweep.resolve(), record, one) for one in record.points]
    runs = [_read(run) if has_run(run.folder) else run for run in runs]
    if not any(run.exists for run in runs):
        raise BadInput(f"{sweep}: no run of this sweep is finished; repeat the sweep with --out {sweep}")
    return runs


def _named_point(folder: Path, record: SweepRecord) -> StudyRun:
    """Read a run that the user has picked from the folder of a sweep."""
    for point in record.points:
        if Path(point.folder).name == folder.name:
            return _read(StudyRun(folder, point.settings, folder.parents[1], record, point))
    return _read(StudyRun(folder))


def _read(run: StudyRun) -> StudyRun:
    """Return a run with the contents of its folder."""
    settings = {key: to_cell(value) for key, value in run_settings(run.folder).items()}
    copies = [file for name in COPIES.values() for file in run.folder.glob(f"{name}*")]
    files = {}
    for file in sorted({*run.folder.rglob("*.py"), *copies}):
        name = file.relative_to(run.folder)
        if name.parts[0] not in (OUTPUTS, COMPARE):
            files[name.as_posix()] = sha256(file.read_bytes()).hexdigest()
    if script := user_script.read_record(run.folder):
        program, *arguments = script.command
        words = [_without_folder(word) if word in script.sources else word for word in arguments]
        settings[COMMAND] = " ".join([Path(program).name, *words])
        files |= {_without_folder(name): digest for name, digest in script.sources.items()}
    summary = None
    with suppress(OSError, ValueError):  # it has not ended
        summary = read_summary(run.folder)
    return replace(run, settings=settings, files=files, summary=summary)


def _without_folder(name: str) -> str:
    """Return the name of a script's file, or "SCRIPT: MODULE", without the place of the project."""
    file, colon, module = name.partition(": ")
    return Path(file).name + colon + module if Path(file).is_absolute() else name.removeprefix("./")


def _with_common_paths(runs: Sequence[StudyRun]) -> Iterator[StudyRun]:
    """Yield runs in which data and models of the same name and content have one path, as after a move."""
    first_paths: dict[tuple[str, str, str], str] = {}
    aliases: dict[Cell, str] = {}
    for run in runs:
        for key, path in run.settings.items():
            if isinstance(path, str) and path.startswith("/") and (digest := _input_hash(run.folder, key)):
                first = first_paths.setdefault((key, Path(path).name, digest), path)
                if first != path:
                    aliases[path] = aliases.get(first, first)
    for run in runs:
        yield replace(run, settings={key: aliases.get(value, value) for key, value in run.settings.items()})


def _input_hash(folder: Path, key: str) -> str:
    """Return the hash that a run has stored of the file in a setting; empty if there is none."""
    with suppress(OSError, ValueError, KeyError):
        return str(read_object(folder / INPUTS)[key])
    data = read_data(folder) if key.startswith("data.") else None
    return "".join([*data.fingerprints, data.common_test]) if data else ""


def seed_of(run: StudyRun) -> Cell:
    """Return the seed of a run, or of a point without one."""
    return run.settings.get(SEED, run.axes.get(SEED))
