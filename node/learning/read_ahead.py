"""Reads the batches of a round ahead in the processes of a `DataLoader`, with the same bits as without.

Threads would not do, since transforms draw from the global generators.
"""
# See docs/decisions/data.md#batches

import pickle
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from multiprocessing.reduction import ForkingPickler
from time import monotonic

import torch
from torch.utils.data import DataLoader, Dataset

from node.learning.global_state.object_state import state_hash
from node.learning.global_state.seeded import seeded
from node.learning.source import OnDemand
from node.learning.task import Samples
from protocol.host.garbage import freeze_objects
from protocol.host.progress import on_progress
from protocol.host.system import detach_descriptors, num_cores
from protocol.partition import Indices

MAX_READERS = 8
MIN_READ_WALL_S = 0.25
"""If the batches of a round take less time to read, starting processes would not pay."""
PATIENCE = 10
"""A reader counts as stuck after so many seconds, plus so many times what the first batch took."""


class ReadAhead:
    """Starts readers in each round of a device, until they fail once."""

    def __init__(self) -> None:
        self._has_failed = False

    def read(
        self, source: OnDemand, batches: Iterator[tuple[torch.Tensor, int]], num: int
    ) -> Iterator[Samples]:
        """Yield the first of `num` batches, each given by indices and seed; the caller reads the others.

        It ends early if reading is quick, or if another process cannot read a batch as this one would.
        """
        requests = ((source.rows[indices.numpy()], seed) for indices, seed in batches)
        request, began_s = next(requests), monotonic()
        first = source.read(*request)
        took_s = monotonic() - began_s
        # A forked process has only one thread, and more threads round differently.
        if self._has_failed or took_s * (num - 1) < MIN_READ_WALL_S or torch.get_num_threads() > 1:
            yield source.sent(first)
            return
        expected = state_hash(first)
        yield source.sent(first)
        loader = DataLoader(
            _Batches(source),
            batch_size=None,
            sampler=chain([request], requests),
            num_workers=min(MAX_READERS, num_cores(), num),
            timeout=PATIENCE * (1 + took_s),  # a data set may wait for a thread, which a fork does not copy
            prefetch_factor=1,
            worker_init_fn=_leave_device,
            multiprocessing_context="fork",
        )
        with suppress(OSError, RuntimeError):  # the host allows no further process, or a reader is stuck
            with seeded(0), on_progress(lambda: None):  # the loader draws a seed; readers send no heartbeats
                ahead = map(pickle.loads, iter(loader))
            if state_hash(next(ahead)) == expected:  # it differs if a transform has a generator of its own
                yield from map(source.sent, iter(ahead.__next__, None))
        self._has_failed = True  # the caller asks for a batch that no reader has given


class _Batches(Dataset[bytes]):
    """Pickled batches by their rows and seed; None if reading fails or changes the data set."""

    def __init__(self, source: OnDemand) -> None:
        self._read, self._state = source.read, state_hash(source.read)

    def __getitem__(self, request: tuple[Indices, int]) -> bytes:
        with suppress(Exception):  # the device then reads the batch itself, and reports any error
            batch = self._read(*request)
            if state_hash(self._read) == self._state:
                return bytes(ForkingPickler.dumps(batch))  # the loader would hang if it could not pickle
        return pickle.dumps(None)


def _leave_device(_reader: int) -> None:
    """Keep a reader from disturbing the device that it was forked from."""
    freeze_objects()  # freeing the device's garbage could call CUDA
    detach_descriptors()
