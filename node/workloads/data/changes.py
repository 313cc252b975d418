"""Detects whether reading changes a custom data set; only then does it matter that a worker shares it."""

from collections.abc import Iterable
from contextlib import AbstractContextManager, nullcontext

import numpy as np

from node.host.turns import current_turn, once
from node.learning.global_state.device_globals import DeviceGlobals
from node.learning.global_state.object_state import state_hash
from node.workloads.data.datasets import DeviceData
from node.workloads.data.items import SCAN_BATCH, ItemReader
from node.workloads.data.reader import Found, fingerprint
from protocol.experiment.base.custom_component import is_custom
from protocol.host.notes import warn


def is_changed_by_reading(data: DeviceData) -> bool:
    """Read some training and test samples twice; say whether they, or the state of the data set, change."""
    found = data.found
    before = state_hash(_state(found))
    for reader, rows in ((found.samples, data.rows.train), (found.test or found.samples, data.rows.test)):
        if isinstance(reader, ItemReader) and len(rows):
            # At random, since a cache already has the evenly spaced rows that were scanned.
            some = np.random.default_rng(0).choice(rows, min(len(rows), 2 * SCAN_BATCH), replace=False)
            # The second pass reveals state that the hash misses, such as the position in a stream.
            if fingerprint(reader.read(some, 1)) != fingerprint(reader.read(some, 1)):
                return True
    return state_hash(_state(found)) != before


def watch_of(data: DeviceData) -> AbstractContextManager[None]:
    """Return the context for a device's rounds; in a worker, it warns if a shared data set has changed."""
    turn = current_turn()
    if turn is None or data.summary.is_local or not is_custom(data.experiment.data.kind):
        return nullcontext()
    return once(_Watch, data.found, turn.own.variables if isinstance(turn.own, DeviceGlobals) else {})


class _Watch:
    """Hashes a data set before the first device of a worker begins, and after the last one has ended."""

    def __init__(self, found: Found, unshared: Iterable[int]) -> None:
        """unshared: the `id()` of objects that the hash skips, since each device has its own attributes."""
        self._found = found
        self._unshared = list(unshared)
        self._before = state_hash(_state(found), self._unshared)
        self._num_running = 0

    def __enter__(self) -> None:
        self._num_running += 1

    def __exit__(self, *_error: object) -> None:
        self._num_running -= 1
        if not self._num_running and state_hash(_state(self._found), self._unshared) != self._before:
            warn(
                "the data set of data.kind has changed while the devices of a worker shared it, so results "
                "may depend on the number of workers; set resources.devices_per_process = 1"
            )


def _state(found: Found) -> list[object]:
    return [reader.state for reader in (found.samples, found.test) if isinstance(reader, ItemReader)]
