"""The digital channel on one core against a memcpy of the same payload: `python -m benchmarks.channel`.

The target is at least 1 GB/s of payload at bit-error rates (BER) of 1e-5 and below. The time must depend on
the number of errors, not of bits; the ratio to the memcpy shows that on any machine.
"""

import argparse
import json
from collections.abc import Callable
from dataclasses import asdict, dataclass
from functools import partial
from statistics import median
from time import perf_counter

import numpy as np

from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import environment
from protocol.link.bit_errors import receive
from protocol.random_streams import Purpose, stream
from protocol.wire.codecs.codec import Layout, encode

NUM_VALUES = 16_000_000
PACKET_BYTES = (512, 1500)
BERS = (1e-4, 1e-5, 1e-6, 0.0)
BERS_WITH_GOAL = (1e-5, 1e-6)


@dataclass(frozen=True)
class Result:
    """Medians for one packet size and bit-error rate."""

    packet_bytes: int
    ber: float
    bytes_per_s: float
    memcpy_ratio: float
    """Payload rate of the channel over that of a memcpy; higher is better."""


def main() -> None:
    """Measure and print the results, or with --json print one object."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.channel", description=__doc__)
    parser.add_argument("--repeats", type=int, default=9, help="interleaved repeats (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    args = parser.parse_args()
    results = [result for size in PACKET_BYTES for result in measure(size, args.repeats)]
    if args.json:
        print(json.dumps({"environment": environment(), "results": [asdict(result) for result in results]}))
    else:
        print(f"{environment()}; float32 payload of {NUM_VALUES:,} values")
        for result in results:
            print(
                f"packets of {result.packet_bytes:>4} bytes, BER {result.ber:>6g}: "
                f"{result.bytes_per_s / 1e9:6.2f} GB/s, {result.memcpy_ratio:5.2f} x memcpy"
            )
    goals = (
        Goal(f"GB/s, {one.packet_bytes} bytes, BER {one.ber:g}", one.bytes_per_s / 1e9, 1, at_least=True)
        for one in results
        if one.ber in BERS_WITH_GOAL
    )
    judge(goals, as_json=args.json)


def measure(packet_bytes: int, repeats: int) -> list[Result]:
    """Time memcpy and the channel at each BER in turn, repeats times."""
    layout = Layout("float32", NUM_VALUES, packet_bytes, checked=True)
    payload = np.empty(layout.payload_bytes, dtype=np.uint8)
    rng = stream(1, Purpose.PARAMETERS)
    encode(rng.standard_normal(NUM_VALUES, dtype=np.float32), layout, payload, rng)
    copy = np.zeros_like(payload)
    memcpy_s: list[float] = []
    channel_s: dict[float, list[float]] = {ber: [] for ber in BERS}
    for repeat in range(repeats):
        memcpy_s.append(seconds(partial(np.copyto, copy, payload)))
        for ber in BERS:
            rates = np.full(layout.num_packets, ber)
            flips = stream(1, Purpose.BIT_ERRORS, round_=repeat)
            channel_s[ber].append(seconds(partial(receive, layout, rates, flips)))
    return [
        Result(
            packet_bytes,
            ber,
            bytes_per_s=layout.payload_bytes / median(times),
            memcpy_ratio=median(m / t for m, t in zip(memcpy_s, times, strict=True)),
        )
        for ber, times in channel_s.items()
    ]


def seconds(work: Callable[[], object]) -> float:
    """Return the wall time of one call [s]."""
    start = perf_counter()
    work()
    return perf_counter() - start


if __name__ == "__main__":
    main()
