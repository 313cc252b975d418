"""Keeps the rounds that a resumed run repeats, and the models that they had led to, until it has ended."""

import os
import shutil
from collections.abc import Iterable
from pathlib import Path

from coordinator.results.log.events import Event
from coordinator.results.log.parts import EVENTS
from protocol.host.storage.files import atomic_file

SUPERSEDED = "superseded"
"""In a run folder: a folder for each interruption, named after the rounds that the run had reached."""
_RESULTS = ("device-*.safetensors", "personal-*.safetensors", "summary.json")


def set_results_aside(folder: Path, num_rounds: int) -> Path:
    """Keep the models and the summary of a run with so many rounds, and return where; raises OSError.

    Those that are there already stay, since an attempt without a new round may have stored worse ones.
    """
    place = folder / SUPERSEDED / f"after-{num_rounds}-rounds"
    place.mkdir(parents=True, exist_ok=True)
    for file in (one for pattern in _RESULTS for one in folder.glob(pattern)):
        if not (place / file.name).exists():
            with atomic_file(place / file.name) as draft:
                _link_or_copy(file, draft)
    return place


def set_aside(folder: Path, events: Iterable[Event], num_rounds: int) -> None:
    """Store events that the log is about to lose, with the present results; raises OSError."""
    place = set_results_aside(folder, num_rounds)
    with atomic_file(place / EVENTS, flushed=True) as draft, draft.open("w", encoding="utf-8") as lines:
        lines.writelines(f"{event.model_dump_json()}\n" for event in events)
    for earlier in place.parent.glob("after-*-rounds"):
        rounds = earlier.name.split("-")[1]
        if rounds.isdecimal() and int(rounds) < num_rounds:  # all its rounds have been repeated
            shutil.rmtree(earlier, ignore_errors=True)


def remove_superseded(folder: Path) -> None:
    """Remove what was set aside, once the run has finished."""
    shutil.rmtree(folder / SUPERSEDED, ignore_errors=True)


def _link_or_copy(file: Path, copy: Path) -> None:
    """Results are only ever replaced as a whole, so a hard link keeps the old one without more space."""
    copy.unlink(missing_ok=True)
    try:
        os.link(file, copy)
    except OSError:
        shutil.copyfile(file, copy)
