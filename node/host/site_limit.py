"""Deletes the files of earlier runs from a site folder that exceeds `log.max_site_bytes`."""

import shutil
from contextlib import suppress
from pathlib import Path

from protocol.errors import BadInput
from protocol.host.notes import say, warn
from protocol.host.storage.files import holding_lock
from protocol.host.storage.run_files import CHECKPOINTS
from protocol.stored.site import SITE_LOG
from protocol.stored.site_models import (
    FINISHED,
    earlier_runs,
    held_models,
    model_in_use,
    read_finished,
    read_held,
    snapshots,
)


def prune(folder: Path, max_bytes: int) -> None:
    """Delete checkpoints, logs and then models of earlier runs, oldest first, until the rest fits."""
    if not max_bytes:
        return
    if (folder / SITE_LOG).is_dir():
        max_bytes //= 2  # the other half is for the growing log
    in_use = model_in_use(folder)
    kept = {in_use, _last_good_model(folder), _last_good_candidate(folder)}
    places = [*earlier_runs(folder), *snapshots(folder).values()]
    places = [place for place in places if place not in kept and not place.is_symlink()]
    # A model of release 0.4 may be that of a stopped run, and an older one the last that was finished.
    is_adopted = in_use in snapshots(folder).values() and not (in_use / FINISHED).exists()
    records = [run / name for name in (CHECKPOINTS, SITE_LOG) for run in places]
    for place in records if is_adopted else records + places:
        if not place.is_dir() or place.is_symlink():
            continue
        try:
            if _size_bytes(places, in_use) <= max_bytes:
                return
            _delete(place)
            say(f"deleted {place} (log.max_site_bytes)")
        except BlockingIOError:
            pass  # see `hold_model`
        except OSError as error:
            warn(f"{place}: cannot be deleted for log.max_site_bytes ({error})")


def _last_good_model(folder: Path) -> Path | None:
    """Return the newest snapshot that is not known to be poor, so that the site can return to it."""
    for place in reversed(snapshots(folder).values()):
        with suppress(BadInput):
            finished = read_finished(place)
            if finished is None or not finished.is_poor:
                return place
    return None


def _last_good_candidate(folder: Path) -> Path | None:
    """Return the newest finished model that the site's owner may yet approve, unless it is poor."""
    for place in held_models(folder):
        with suppress(BadInput):
            held = read_held(place)
            if held and held.finished and not held.finished.is_poor:
                return place
    return None


def _size_bytes(places: list[Path], in_use: Path) -> int:
    """Count hard links once, and those to the model in use not at all."""
    sizes = {one.st_ino: one.st_size for place in places for one in map(Path.lstat, place.rglob("*"))}
    sizes |= {file.stat().st_ino: 0 for file in in_use.glob("*.safetensors")}
    return sum(sizes.values())


def _delete(place: Path) -> None:
    """Remove the model first, so that no reader chooses what a kill leaves of the folder."""
    for file in place.glob("*.safetensors"):
        with holding_lock(file, wait=False):
            file.unlink()
    shutil.rmtree(place)
