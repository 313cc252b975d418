"""Random streams: one counter-based generator per purpose, round, attempt and pair of devices.

Hearsay never draws from a global generator. A draw depends only on the seed and its stream, so fades, data
split and batches are the same in one process, in 64 containers and in any order of arrival.

The generator is Philox4x64-10 (Salmon et al., "Parallel random numbers: as easy as 1, 2, 3", SC 2011), with a
128-bit key and a 256-bit counter. The experiment's seed is the key. Purpose, round, attempt and the two
devices are the upper words of the counter, so streams never overlap.
"""

from enum import IntEnum
from typing import Any

import numpy as np
from numpy.random.bit_generator import ISeedSequence
from numpy.typing import DTypeLike, NDArray


class Purpose(IntEnum):
    """Purpose of a stream; changing a number changes the results of existing experiments."""

    PARAMETERS = 1
    PARTITION = 2
    POSITIONS = 3
    SHADOWING = 4
    FADING = 5
    BIT_ERRORS = 6
    QUANTISATION = 7
    BATCHES = 8
    CONSENSUS_SAMPLE = 9
    SYNTHETIC_DATA = 10
    TEST_SPLIT = 11
    GRAPH = 12
    MOBILITY = 13
    BURSTS = 14
    ANALOG_NOISE = 15
    GAIN_ERROR = 16
    LINK_BENCH = 17
    HARDWARE = 18
    CALIBRATION = 19
    PLANNING = 20
    EXCHANGED_PART = 21
    SAMPLED_ROUNDS = 22
    AUGMENTATION = 23
    ATTACK = 24
    EVALUATED_DEVICES = 25
    EVALUATION = 26
    VALIDATION = 27
    PATH_LOSS = 28
    CHANNEL = 29
    PARTICIPATION = 30
    COMPONENTS = 31
    TEST_MIX = 32
    METHOD_SAMPLE = 33
    PRIVACY = 40
    CONTENTION = 70
    NEIGHBOURS = 61
    SLEEP = 62
    POLICY = 80
    POLICY_ROUNDING = 81
    HARVEST = 82
    REDRAW = 83


class _Key(ISeedSequence):
    """Gives Philox the seed as its key.

    With its argument `key`, Philox first seeds itself from the system's entropy, which takes three quarters
    of its time. Each frame needs new streams.
    """

    def __init__(self, seed: int) -> None:
        self._words = np.array(divmod(int(seed), 2**64)[::-1], dtype=np.uint64)

    def generate_state(self, n_words: int, dtype: DTypeLike = np.uint32) -> NDArray[Any]:
        """Return the key."""
        return self._words.view(dtype)[:n_words]


def stream(
    seed: int, purpose: Purpose, *, round_: int = 0, attempt: int = 0, a: int = 0, b: int = 0
) -> np.random.Generator:
    """Return the generator of one purpose, round, attempt and ordered pair (a, b).

    For draws that both ends of a link must share, use `link_stream`, which sorts the pair.
    """
    counter = [0, round_ << 32 | attempt, a << 32 | b, int(purpose)]
    return np.random.Generator(np.random.Philox(_Key(seed), counter=counter))  # type: ignore[arg-type]


def link_stream(seed: int, purpose: Purpose, a: int, b: int, *, round_: int = 0) -> np.random.Generator:
    """Return the generator that both ends of the undirected link {a, b} share: channels are reciprocal."""
    low, high = sorted((a, b))
    return stream(seed, purpose, round_=round_, a=low, b=high)


def sub_seed(seed: int, purpose: Purpose, *, a: int = 0) -> int:
    """Return a 63-bit seed for a library that accepts only an integer (torch, networkx)."""
    return int(stream(seed, purpose, a=a).integers(2**63))
