"""Slows the restarts of a site that cannot take part in a run; its unit restarts it after a fixed time."""
# See docs/decisions/sites.md#refused-sites

import os
import re
import threading
from pathlib import Path
from time import monotonic, time

from node.control.control import SLICE_WALL_S, Control
from protocol.errors import BadInput
from protocol.host.notes import say
from protocol.host.storage.user_folders import state_folder

RECORD = ".refused"
"""Holds the last run and reason; it was modified when they first occurred."""
MIN_PAUSE_WALL_S, MAX_PAUSE_WALL_S = 30.0, 900.0


def back_off(
    control: Control, terminated: threading.Event, folder: Path | None, run_id: str, reason: str
) -> None:
    """If an error repeats, wait for as long as it has lasted, or until the coordinator ends."""
    record = f"{run_id}\n{re.sub('[0-9]', '', reason)}".encode(errors="replace")  # free memory varies
    try:
        file = (folder or state_folder()) / RECORD
        if not file.exists() or file.read_bytes() != record:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(record)
            os.utime(file, (time(), time()))  # a file server has a clock of its own
            return
        pause_s = min(max(MIN_PAUSE_WALL_S, time() - file.stat().st_mtime), MAX_PAUSE_WALL_S)
    except OSError, BadInput:
        pause_s = MIN_PAUSE_WALL_S
    say(f"ending in {pause_s:.0f} s or with this run, so that a service does not retry too often")
    end_s = monotonic() + pause_s
    while monotonic() < end_s and not (control.was_away or terminated.is_set()):
        terminated.wait(SLICE_WALL_S)
