"""The models in a site folder, and which of them is in use.

Each finished model is a numbered snapshot in `finished-models`, itself a site folder. It appears by one
rename and never changes, so neither a reader nor a kill can combine the files of two runs.
"""
# See docs/decisions/sites.md#files-of-remote-devices

import os
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from pydantic import BaseModel

from protocol.data.stored import DATA
from protocol.errors import BadInput
from protocol.host.storage.files import flush, lock, read_stored
from protocol.host.storage.run_files import EXPERIMENT, parameters_file, personal_file, verdict_file
from protocol.stored.site import EARLIER, PARTS, SITE, Site, read_site
from protocol.stored.version import FORMAT_FILE

FINISHED_MODELS = "finished-models"
FINISHED = "finished.json"
HELD = "held.json"


class Finished(BaseModel, frozen=True):
    """`finished.json`: when a site finished a run, in Unix time, and its last score on its test set."""

    time_s: float
    rounds: int
    score_name: str = ""
    score: float | None = None
    is_poor: bool = False
    """Whether the model is known to be no better than a constant."""
    final_rounds: int = 0
    """The number of rounds in which the model has also trained on held-out rows, after it was scored."""


class Held(BaseModel, frozen=True):
    """`held.json`: the model beside it is not used until `hearsay approve` makes a snapshot of it."""

    reason: str
    finished: Finished | None = None
    """None if the site has not finished the run."""


def read_held(folder: Path) -> Held | None:
    """Return why the model in a place is held back; None if it is not. Raises BadInput."""
    return read_stored(folder / HELD, Held.model_validate_json, "delete it")


def read_finished(folder: Path) -> Finished | None:
    """Return the record of a snapshot; None unless its run is known to have finished. Raises BadInput."""
    return read_stored(folder / FINISHED, Finished.model_validate_json, "delete it")


def snapshots(folder: Path) -> dict[int, Path]:
    """Return the snapshots by ascending number; the clock of a site may be wrong."""
    named = ((one.name.partition("-")[0], one) for one in folder.glob(f"{FINISHED_MODELS}/*-device-*"))
    return dict(sorted((int(number), one) for number, one in named if number.isdecimal()))


def site_models(folder: Path) -> dict[Path, Site]:
    """Return the places in a site folder with a model for use: snapshots first, and newer ones first."""
    places = (*reversed(snapshots(folder).values()), folder, *reversed(earlier_runs(folder)))
    return {place: site for place, site in _models_in(places).items() if not (place / HELD).exists()}


def held_models(folder: Path) -> dict[Path, Site]:
    """Return the places in a site folder with a model that is held back, newer ones first."""
    places = (folder, *reversed(earlier_runs(folder)))
    return {place: site for place, site in _models_in(places).items() if (place / HELD).exists()}


def awaiting_approval(folder: Path) -> tuple[Path, Site] | None:
    """Return the newest held model of a finished run, unless that of a later run is in use."""
    in_use = next(iter(site_models(folder).values()), None)
    for place, site in _models_in((folder, *reversed(earlier_runs(folder)))).items():
        held = read_held(place)
        if held and held.finished:
            return place, site
        if site == in_use:
            break
    return None


def require_approved(folder: Path) -> None:
    """Raise BadInput if all models of a site folder are held back."""
    if (held := held_models(folder)) and not site_models(folder):
        run_id = next(iter(held.values())).run_id
        raise BadInput(
            f"{folder}: no model is approved yet; try that of the last run with --run {run_id}, and put it "
            f"into use with hearsay approve {folder}"
        )


def _models_in(places: Iterable[Path]) -> dict[Path, Site]:
    found: dict[Path, Site] = {}
    for place in places:
        with suppress(BadInput, OSError):
            if (site := read_site(place)) and (place / parameters_file(site.device)).is_file():
                found[place] = site
    return found


def earlier_runs(folder: Path) -> list[Path]:
    """Return the runs that were moved aside, oldest first."""
    began_ns = dict.fromkeys(folder.glob(f"{EARLIER}/*-device-*"), 0)
    for place in began_ns:
        with suppress(OSError):  # it is being moved or deleted
            began_ns[place] = (place / SITE).stat().st_mtime_ns
    return sorted(began_ns, key=began_ns.__getitem__)


def model_in_use(folder: Path) -> Path:
    """Return the place of a site's last finished model, else of its newest one, else the folder itself."""
    return next(iter(site_models(folder)), folder)


def hold_model(file: Path) -> None:
    """Protect a parameter file from the size limit until this process ends, also across `exec`."""
    with suppress(OSError):
        descriptor = os.open(file, os.O_RDONLY)
        os.set_inheritable(descriptor, True)
        lock(descriptor, wait=True, shared=True)


def adopt_model(folder: Path) -> None:
    """Keep the newest model of a folder from release 0.4 or earlier in use; raises OSError."""
    if not (folder / FINISHED_MODELS).exists() and (models := site_models(folder)):
        source = next(iter(models))
        add_snapshot(folder, source, models[source], None)


def add_snapshot(folder: Path, source: Path, site: Site, finished: Finished | None) -> None:
    """Put the model in `source` into use; raises OSError, and the previous one then stays in use."""
    target, drafts = folder / FINISHED_MODELS, folder / f".{FINISHED_MODELS}"
    draft = drafts / f"{max(snapshots(folder), default=0) + 1}-{site.folder_name}"
    shutil.rmtree(drafts, ignore_errors=True)  # of a process that was killed
    try:
        draft.mkdir(parents=True)
        for name in (
            SITE,
            FORMAT_FILE,
            EXPERIMENT,
            DATA,
            verdict_file(site.device),
            personal_file(site.device),
        ):
            with suppress(FileNotFoundError):  # a script has no schema, and only some runs have a verdict
                shutil.copyfile(source / name, draft / name)
        if (source / PARTS).is_dir():
            shutil.copytree(source / PARTS, draft / PARTS)
        model = parameters_file(site.device)
        try:
            os.link(source / model, draft / model)
        except OSError:  # FAT and some network file systems have no hard links
            shutil.copy2(source / model, draft / model)
        if finished:
            (draft / FINISHED).write_text(finished.model_dump_json() + "\n", encoding="utf-8")
        for path in (*drafts.rglob("*"), drafts):
            flush(path)
        # An empty target would tell `adopt_model` that there is nothing to adopt.
        added = draft.rename(target / draft.name) if target.exists() else drafts.rename(target)
        flush(added.parent)
    finally:
        shutil.rmtree(drafts, ignore_errors=True)
