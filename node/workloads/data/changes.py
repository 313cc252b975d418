"""Detects changes in the data that a worker shares: a custom data set, and large arrays of users' files."""

from contextlib import AbstractContextManager, nullcontext

import numpy as np

from node.host.turns import current_turn, once
from node.learning.global_state.device_globals import DeviceGlobals
from node.learning.global_state.module_variables import Variables, shared_arrays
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
    """Return the context for a device's rounds; in a worker, it warns if shared data have changed."""
    if (turn := current_turn()) is None:
        return nullcontext()
    is_shared = is_custom(data.experiment.data.kind) and not data.summary.is_local
    variables = turn.own.variables if isinstance(turn.own, DeviceGlobals) else {}
    return once(_Watch, _state(data.found) if is_shared else [], variables)


class _Watch:
    """Hashes shared data before the first device of a worker begins, and after the last one has ended."""

    def __init__(self, data_set: object, variables: Variables) -> None:
        arrays = [(f"an array of shape {list(one.shape)}", one) for one in shared_arrays(variables)]
        self._shared = [("the data set of data.kind", data_set), *arrays]
        self._unshared = list(variables)
        """The `id()` of objects that the hash skips, since each device has its own attributes."""
        self._before: list[bytes] = []
        self._num_running = 0

    def __enter__(self) -> None:
        self._before = self._before or [state_hash(one, self._unshared) for _, one in self._shared]
        self._num_running += 1

    def __exit__(self, *_error: object) -> None:
        self._num_running -= 1
        if self._num_running:
            return
        for (name, one), before in zip(self._shared, self._before, strict=True):
            if state_hash(one, self._unshared) != before:
                warn(
                    f"{name} has changed while the devices of a worker shared it, so results may depend on "
                    "the number of workers; set resources.devices_per_process = 1"
                )


def _state(found: Found) -> list[object]:
    return [reader.state for reader in (found.samples, found.test) if isinstance(reader, ItemReader)]
