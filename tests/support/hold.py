"""Holds devices before a round, so that a test can disturb a short run without racing it.

Held devices obey their coordinator, as under the fault `slow`, and their results stay the same. A device
that is held alone sends heartbeats, so its neighbours wait for it however long the test takes. Only
devices that come from `preloaded.py` can be held.
"""

import json
import os
from contextlib import suppress
from pathlib import Path

from protocol.host.progress import report_progress
from protocol.host.storage.files import atomic_file

VARIABLE = "HEARSAY_TEST_HOLD"
"""Names the file with the last round that may begin, and the device if only one is held."""
LOOK_WALL_S = 0.05


class Hold:
    """The hold on all devices that a test starts."""

    def __init__(self, file):
        self.file = file

    def after(self, round_, device=None):
        """Let all devices, or one, go on only up to the end of a round.

        In asynchronous gossip hold the slowest: it cannot end its round unless the others run ahead.
        """
        with atomic_file(self.file) as draft:
            draft.write_text(json.dumps([round_, device]))

    def release(self):
        """Let devices go on to the end."""
        self.file.unlink()


def who_is_held(device, round_):
    """Return "all" or "one" if a device must not begin a round, else nothing."""
    with suppress(KeyError, FileNotFoundError):
        last, only = json.loads(Path(os.environ[VARIABLE]).read_text())
        if round_ > last and only in (None, device):
            return "all" if only is None else "one"
    return ""


def install():
    """Make the devices that are forked from this process obey holds."""
    from node.rounds.averager import Averager

    follow_news = Averager._follow_news

    def follow_news_until_released(averager, round_):
        follow_news(averager, round_)
        while who := who_is_held(averager.peers.device, round_):
            if who == "one":
                report_progress()
            averager.membership.wait(LOOK_WALL_S)

    Averager._follow_news = follow_news_until_released
