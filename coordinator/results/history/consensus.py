"""Consensus distance: sqrt((1/N) sum_i ||x_i - mean||^2), sampled every round and exact at the end.

N: number of devices, x_i: parameters of device i. A sample has the same coordinates on every device, so its
squared distance times num_values / num_sampled is an unbiased estimate of the whole squared distance.
"""

import json
import sys
from collections.abc import Collection, Iterable
from math import nan, sqrt
from pathlib import Path

import numpy as np
from safetensors import SafetensorError, safe_open

from protocol.arrays import Float32s
from protocol.errors import RunError
from protocol.host.storage.run_files import NOT_SHARED


class ConsensusMeter:
    """Collects the samples of each round until all devices that are left have reported it."""

    def __init__(self, num_devices: int, num_values: int, unscored: Collection[int] = ()) -> None:
        """unscored: attackers and relays, whose reports are awaited, but whose samples do not count."""
        self._unscored = unscored
        self._living = set(range(num_devices))
        self.num_values = num_values
        self._samples: dict[int, dict[int, Float32s]] = {}
        self._awaited: dict[int, set[int]] = {}
        """Round -> devices that may still report it. Reports of a device arrive in order."""
        self._newest: dict[int, int] = {}

    def add(self, round_: int, device: int, sample: Float32s) -> list[tuple[int, float | None, int]]:
        """Add a device's sample; return (round, distance, devices) for every round that is now complete."""
        if device not in self._living:  # it has returned
            self._living.add(device)
            for later in self._awaited:
                if later > round_:
                    self._awaited[later].add(device)
        if round_ not in self._samples:
            self._samples[round_] = {}
            self._awaited[round_] = {d for d in self._living if self._newest.get(d, -1) <= round_}
        self._samples[round_][device] = sample
        self._newest[device] = max(round_, self._newest.get(device, -1))
        return self._stop_waiting(device, sorted(r for r in self._samples if r <= round_))

    def lose(self, device: int) -> list[tuple[int, float | None, int]]:
        """Stop waiting for a device; return the rounds that are complete without it."""
        self._living.discard(device)
        return self._stop_waiting(device, sorted(self._samples))

    def _stop_waiting(self, device: int, rounds: list[int]) -> list[tuple[int, float | None, int]]:
        """Stop waiting for reports of these rounds from a device; return the rounds that are complete."""
        done = []
        for round_ in rounds:
            self._awaited[round_].discard(device)
            if not self._awaited[round_]:
                samples = self._samples.pop(round_)
                del self._awaited[round_]
                honest = [samples[device] for device in sorted(samples) if device not in self._unscored]
                done.append((round_, self._distance(honest) if honest else nan, len(honest)))
        return done

    def _distance(self, samples: list[Float32s]) -> float | None:
        """Return the distance, None for empty samples; they are converted one by one to save memory."""
        if not len(samples[0]):
            return None
        with np.errstate(invalid="ignore", over="ignore"):  # diverged models are infinitely far apart
            total = np.zeros(len(samples[0]))
            for sample in samples:
                total += sample
            mean = total / len(samples)
            squares = [((sample - mean) ** 2).sum() for sample in samples]
        return sqrt(self.num_values / len(mean) * np.mean(squares))


def exact_distance(files: Iterable[Path]) -> float | None:
    """Return the distance, from the devices' parameter files; None if there are none or one cannot be read.

    Each file is read once. The sums are taken around the first model, which keeps their rounding small.
    """
    files = list(files)
    if not files:
        return None
    try:
        first = read_parameters(files[0]).astype(np.float64)
        total = np.zeros_like(first)
        with np.errstate(invalid="ignore", over="ignore"):
            squares = float(first.sum() * 0)  # NaN for a diverged model
            for file in files[1:]:
                difference = read_parameters(file) - first
                total += difference
                squares += float(np.einsum("i,i", difference, difference))
            return sqrt(squares / len(files) - np.einsum("i,i", total, total) / len(files) ** 2)
    except RunError as error:
        sys.stderr.write(f"hearsay: {error}; the consensus distance is unknown\n")
        return None


def read_parameters(file: Path) -> Float32s:
    """Return the shared tensors in a device's file as one vector; raises RunError if it cannot be read."""
    try:
        with safe_open(file, framework="np") as opened:
            others = json.loads((opened.metadata() or {}).get(NOT_SHARED, "[]"))
            parameters = {name: opened.get_tensor(name) for name in set(opened.keys()) - set(others)}
    except (OSError, SafetensorError) as error:
        raise RunError(f"{file}: cannot be read ({getattr(error, 'strerror', None) or error})") from error
    return np.concatenate([parameters[name].reshape(-1) for name in sorted(parameters)])
