"""Counts the calls of every forked device; `benchmarks.calls` has Python load it as `sitecustomize`.

It knows nothing of Hearsay, so that it works in any checkout. A round is what a device does from one
backward pass of torch to the next.
"""

import json
import os
import sys
import threading
from collections import Counter
from pathlib import Path
from types import CodeType, FrameType

VARIABLE = "CALL_COUNTER"
"""Has a JSON list: the rounds to leave out, and those to count. Counts go into the folder of this file."""


class CallCounter:
    """A profile function for all threads of a process, which writes its counts after their last round."""

    def __init__(self, warmup_rounds: int, rounds: int) -> None:
        self._file = Path(__file__).with_name(f"{os.getpid()}.json")
        self._first, self._end = warmup_rounds, warmup_rounds + rounds
        self._round = -1
        self._calls = Counter[tuple[int, CodeType | str]]()
        """By thread and function; a C function has only a name."""

    def __call__(self, frame: FrameType, event: str, function: object) -> None:
        """Count an event of `sys.setprofile`."""
        name = getattr(function, "__qualname__", "") if event == "c_call" else ""
        if name.endswith(".run_backward"):
            self._round += 1
            if self._round == self._end:
                self._write()
        if event in ("call", "c_call") and self._first <= self._round < self._end:
            self._calls[threading.get_ident(), name if event == "c_call" else frame.f_code] += 1

    def _write(self) -> None:
        rows = [
            {
                "in_round": thread == threading.get_ident(),
                "file": "" if isinstance(function, str) else function.co_filename,
                "name": function if isinstance(function, str) else function.co_qualname,
                "count": count,
            }
            for (thread, function), count in self._calls.copy().items()
        ]
        self._file.write_text(json.dumps(rows), encoding="utf-8")


def start() -> None:
    """Count the calls of this thread, and of those that start later."""
    counter = CallCounter(*json.loads(os.environ[VARIABLE]))
    threading.setprofile(counter)
    sys.setprofile(counter)


if VARIABLE in os.environ:
    os.register_at_fork(after_in_child=start)
