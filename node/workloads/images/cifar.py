"""The "binary version" of CIFAR-10: records of a label byte and 32 x 32 pixels, plane by plane (R, G, B).

The "python version" has the same in pickles. Their values are read, but they are never executed.
"""

import pickletools

import numpy as np
import numpy.typing as npt

SHAPE = (3, 32, 32)
RECORD_BYTES = 1 + 3 * 32 * 32


def parse_records(data: bytes) -> tuple[npt.NDArray[np.uint8], npt.NDArray[np.uint8]]:
    """Return pixels, shape (n, 3, 32, 32), and labels, shape (n,), as views of the data.

    Raises ValueError unless the data are one or more whole records.
    """
    num_records, rest = divmod(len(data), RECORD_BYTES)
    if rest or not num_records:
        raise ValueError(f"{len(data)} bytes are not a whole number of records of {RECORD_BYTES} bytes")
    records = np.frombuffer(data, np.uint8).reshape(num_records, RECORD_BYTES)
    return records[:, 1:].reshape(num_records, *SHAPE), records[:, 0]


def write_records(pixels: npt.NDArray[np.uint8], labels: npt.NDArray[np.uint8]) -> bytes:
    """Return records; the inverse of `parse_records`."""
    return np.concatenate((labels[:, np.newaxis], pixels.reshape(len(pixels), -1)), axis=1).tobytes()


def pickle_to_records(data: bytes) -> bytes:
    """Return the records of a pickled batch, without unpickling it: that could run any program.

    The pickle is a table with `labels`, a list of integers, and `data`, an array of bytes. Raises ValueError
    if it has neither.
    """
    labels, pixels, key = bytearray(), b"", ""
    for operation, value, _ in pickletools.genops(data):
        if isinstance(value, str) and operation.name.endswith("BINSTRING"):  # a byte string of Python 2
            if key == "data" and len(value) >= RECORD_BYTES - 1:
                pixels = value.encode("latin-1")
            elif value in ("data", "labels", "batch_label", "filenames"):
                key = value
        elif key == "labels" and operation.name == "BININT1" and isinstance(value, int):
            labels.append(value)
    if not labels or len(pixels) != len(labels) * (RECORD_BYTES - 1):
        raise ValueError(f"{len(labels)} labels and {len(pixels)} bytes of pixels")
    planes = np.frombuffer(pixels, np.uint8).reshape(len(labels), *SHAPE)
    return write_records(planes, np.frombuffer(labels, np.uint8))
