"""The runs of a figure or a table, with the settings and the code that their folders contain.

`sweep.json` only contributes the axes, since a run folder may be older or newer than that record.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from hashlib import sha256
from pathlib import Path

from pydantic import JsonValue

from coordinator.launch.scripts import user_script
from coordinator.results.folder.run_folder import COMPARE, COPIES, has_run
from coordinator.results.outcome import read_summary
from coordinator.results.summary.choices import Choices
from coordinator.results.summary.summary import Summary
from hearsay.sweeps.analysis.frames import Cell, settings_of_runs, to_cell
from hearsay.sweeps.points.folder import RECORD, read_record
from hearsay.sweeps.points.grid import Settings
from hearsay.sweeps.points.inputs import INPUTS
from hearsay.sweeps.points.record import PointRecord, SweepRecord
from hearsay.sweeps.points.scoring import TEST_MIX
from hearsay.sweeps.points.totals import with_earlier_stages
from protocol.data.stored import read_data
from protocol.errors import BadInput
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.files.inactive import defaults, find_inactive
from protocol.experiment.files.stages import earlier_stages, last_stage
from protocol.experiment.files.variants import KEY as VARIANT
from protocol.stored.reading import read_object

_OF_COMPARE = re.compile(r"([^=]+),seed=\d+")
"""The name of a run folder of `hearsay.compare`."""


@dataclass(frozen=True, eq=False)
class StudyRun:
    """A run, or a point of a sweep that has no run and therefore no settings."""

    folder: Path
    axes: Settings
    """Its values of the swept keys."""
    record: SweepRecord | None = None
    point: PointRecord | None = None
    settings: Mapping[str, Cell] = field(default_factory=dict)
    files: Mapping[str, str] = field(default_factory=dict)
    """The hash of each copied file, by name, and the version of other code that decides the results."""
    summary: Summary | None = None
    shown_at: Mapping[str, Cell] = field(default_factory=dict)
    """The setting of `--x`, with the value at which a figure or a table shows this run."""

    @property
    def source(self) -> Path:
        """The folder of its sweep, or else its own."""
        return self.folder.parents[1] if self.point else self.folder

    @property
    def is_recorded(self) -> bool:
        """Whether `sweep.json` has the result of this very run, which its duration identifies."""
        numbers = self.point and self.point.numbers
        return bool(numbers and self.summary and numbers.wall_s == self.summary.wall_s)

    @property
    def tuned(self) -> dict[str, Cell]:
        """The value of each tuned setting; a run does not store presets such as `method`."""
        chosen = self.point.tuned if self.point else {}
        return {key: self.settings.get(key, value) for key, value in chosen.items()}

    @property
    def choices(self) -> Choices:
        """Its automatic choices; of a point, those that differ in its sweep without being swept or tuned."""
        chosen = self.point.choices if self.point else self.summary.choices if self.summary else {}
        if VARIANT in self.axes and (codec := self.value("codec.kind")):  # it may come with the file's method
            chosen = {"codec.kind": codec, **chosen}
        return {key: value for key, value in chosen.items() if key not in (*self.axes, *self.tuned)}

    @property
    def has_own_mix(self) -> bool:
        """Whether each device was evaluated on test samples that match its own class distribution."""
        if not (self.summary and self.summary.has_local_tests) or self.why_unused(TEST_MIX):
            return False
        is_personal = self.settings.get("model.local") not in (None, "[]")
        is_asked = self.settings.get(TEST_MIX) in (("own", "auto") if is_personal else ("own",))
        return is_asked and not is_per_device(str(self.settings.get("data.file")))

    def value(self, key: str) -> Cell:
        """Return its value of a setting; None if it has none."""
        value = self.shown_at.get(key, self.axes.get(key, self.settings.get(key)))
        return float("inf") if value == "Infinity" else value  # JSON has no infinity

    def why_unused(self, key: str) -> str:
        """Return a message on why a setting has no effect on this run; empty if it has one, or was swept."""
        if key in self.axes or not self.settings:
            return ""
        inactive = find_inactive({**defaults(), **self.settings}, key)
        return inactive.text if inactive else ""


def read_study_runs(folders: Sequence[Path], names: Sequence[str] = ()) -> list[StudyRun]:
    """Read runs, and all points of sweeps; names: the variant of each run. Raises BadInput."""
    points_of = cache(_points)
    runs: dict[Path, StudyRun] = {}
    not_begun: set[Path] = set()
    for number, folder in enumerate(folders):
        place = folder.resolve()
        if (folder / RECORD).is_file():
            if not any(map(has_run, points_of(place))):
                raise BadInput(f"{folder}: no run of this sweep is finished; repeat it with --out {folder}")
            runs |= points_of(place)
            not_begun |= {path for path in points_of(place) if not has_run(path)}
        elif (place.parent.parent / RECORD).is_file() and place in points_of(place.parents[1]):
            runs[place] = points_of(place.parents[1])[place]
        else:
            runs[place] = StudyRun(last_stage(folder), {VARIANT: names[number]} if names else {})
    settings = settings_of_runs([run.folder for place, run in runs.items() if place not in not_begun])
    return _with_common_paths(
        [_read(run, settings[run.folder]) if run.folder in settings else run for run in runs.values()]
    )


def _points(sweep: Path) -> dict[Path, StudyRun]:
    record = read_record(sweep)
    runs = (StudyRun(sweep / point.folder, point.settings, record, point) for point in record.points)
    return {run.folder: run for run in runs}


def _read(run: StudyRun, stored: Mapping[str, JsonValue]) -> StudyRun:
    """Return a run with the contents of its folder."""
    settings = {key: to_cell(value) for key, value in stored.items()}
    for title, stage in earlier_stages(run.folder).items():  # no mean may mix runs that differ only there
        for key, value in settings_of_runs([stage])[stage].items():
            if value != stored.get(key) and key not in ("name", "model.start_from", "task.teacher"):
                settings[f"stage.{title}.{key}"] = to_cell(value)
    if compared := _OF_COMPARE.fullmatch(run.folder.name):
        settings["name"] = compared[1]
    copies = [file for name in COPIES.values() for file in run.folder.glob(f"{name}*")]
    files = {}
    for file in sorted({*run.folder.rglob("*.py"), *copies}):
        name = file.relative_to(run.folder)
        if name.parts[0] not in (user_script.OUTPUTS, COMPARE):
            files[str(name)] = sha256(file.read_bytes()).hexdigest()
    if script := user_script.read_record(run.folder):
        # Hashes identify these files, whose paths change when the project moves.
        settings["arguments"] = " ".join(word for word in script.command[1:] if word not in script.sources)
        files["the script"] = " ".join(script.sources.values())
    summary = None
    with suppress(OSError, ValueError):  # it has not ended
        summary = with_earlier_stages(read_summary(run.folder), run.folder)
    if summary and (scoring := _scoring(summary, settings)):
        files["the scoring of clients"] = scoring
    return replace(run, settings=settings, files=files, summary=summary)


def _scoring(summary: Summary, settings: Mapping[str, Cell]) -> str:
    """Return how clients were scored, if release 0.11 has corrected that; no mean may mix the two ways."""
    if "score_p10" in summary.model_fields_set:
        return "each on its own rows" * summary.has_local_tests
    is_sampled = settings.get("aggregation.participation", 1) != 1
    return "on all rows, or only the last draw" * (is_sampled or settings.get("data.partition") == "groups")


def _with_common_paths(runs: Sequence[StudyRun]) -> list[StudyRun]:
    """Return runs in which inputs of the same name and content have one path, as before a move."""
    first_paths: dict[tuple[str, str], str] = {}
    aliases: dict[Cell, str] = {}
    for run in runs:
        for key, path in run.settings.items():
            if isinstance(path, str) and path.startswith("/") and (digest := _input_hash(run, key, path)):
                first = first_paths.setdefault((Path(path).name, digest), path)
                if first != path:
                    aliases[path] = aliases.get(first, first)
    return [replace(run, settings={k: aliases.get(v, v) for k, v in run.settings.items()}) for run in runs]


def _input_hash(run: StudyRun, key: str, path: str) -> str:
    """Return the hash that a run has stored of the file in a setting; empty if there is none."""
    with suppress(OSError, ValueError):
        for name, digest in read_object(run.folder / INPUTS).items():
            if name == key or name.endswith(f" = {path}"):
                return str(digest)
    data = read_data(run.folder) if key.startswith("data.") else None
    return "".join([*data.fingerprints, data.common_test]) if data else ""
