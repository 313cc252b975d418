"""The values in the notices of secure aggregation. docs/developers/wire.md has their layout."""

from enum import IntEnum

import numpy as np

from protocol.wire.frame import PARAMETER_BYTES

KEY_BYTES = 32
WORD_BYTES = 8
HEAD_WORDS = 2
"""The words before the values of a share. Their sums are the numbers of shares and of values that count."""


class Secrecy(IntEnum):
    """What the values of a member could reveal."""

    PUBLIC = 0
    """It adds nothing, or a model that has come from sums."""
    NEW = 1
    REPEATED = 2
    """It has masked the same update in the same round before the run was resumed."""


ENTRY = np.dtype(
    [
        ("key", "u1", KEY_BYTES),
        ("air_s", "<f8"),
        ("num_steps", "<i8"),
        ("min_sites", "<u4"),
        ("call", "u1"),
        ("secrecy", "u1"),
    ]
)
"""A device's entry in a roll call. An absent one has no key, but the `min_sites` that others know of it."""


def bucket_values(bucket_bytes: int) -> int:
    """Return the number of values in the share of a bucket."""
    return max(bucket_bytes // WORD_BYTES, 1)


def max_values_bytes(num_parameters: int, num_devices: int) -> int:
    """Return an upper bound on the values of a notice."""
    return max(WORD_BYTES * (HEAD_WORDS + num_parameters), ENTRY.itemsize * num_devices)


def link_bytes(num_parameters: int) -> int:
    """Return the bytes of a sum on one link of its tree, without headers: shares up, and the mean down."""
    return (WORD_BYTES + PARAMETER_BYTES) * num_parameters
