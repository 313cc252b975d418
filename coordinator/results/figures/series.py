"""Computes the data of figures from a run's history: values for each round, link and stage.

Rounds count from 1, as in the live view. Seconds are host seconds.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from statistics import fmean

import numpy as np

from coordinator.results.history.history import History
from coordinator.results.history.thinning import DeviceCurve, ThinnedSeries
from protocol.arrays import Floats


@dataclass(frozen=True)
class LinkLoss:
    """Packet loss of one link, both directions together."""

    devices: tuple[int, int]
    snr_db: float
    """Mean SNR of both directions; interference counts as noise. It is nan if the link has none."""
    expected: float
    """Expected packet loss at one attempt, mean of both directions: both carry the same number of packets."""
    packets_sent: int
    transmissions: int
    """Packets sent, with retransmissions."""
    corrupted: float
    """Share of transmissions that failed their CRC; nan if nothing was sent."""
    lost: float
    """Share of packets that were lost in either direction; nan if nothing was sent."""


def over_devices(run: History, value: str) -> DeviceCurve:
    """Return the curve of "loss" or a metric over honest devices that survived, or over all if none did.

    Rounds that not all of them reached are left out, unless some device finished none. A device that has left
    keeps its last value, and so does a script with a shorter loop.
    """
    devices = run.honest(run.survivors) or run.honest(range(run.num_devices))
    complete = min((run.devices[device].last_round + 1 for device in run.awaited), default=0)
    curve = run.curves.get(value) or ThinnedSeries(run.num_devices)
    return curve.over(devices, None if run.finished else complete or None, run.keeping_last(value))


def progress_of(run: History, metric: str) -> DeviceCurve:
    """Return the curve of a metric of the averaged model, or that over devices if the run has none."""
    of_mean = run.mean_model_curves.get(metric)
    return of_mean.over([0]) if of_mean else over_devices(run, metric)


def band_note(runs: Iterable[History]) -> str:
    """Return what the line and the band of a metric show."""
    return "mean and range over devices" + ", on test parts" * any(run.has_parts for run in runs)


def link_losses(run: History) -> list[LinkLoss]:
    """Return the packet loss of every link in use; rounds with a dead neighbour do not count."""
    sent, on_air, corrupted, lost = (Counter[tuple[int, int]]() for _ in range(4))
    for (device, neighbour), totals in run.links.items():
        link = (min(device, neighbour), max(device, neighbour))
        sent[link] += totals.packets_sent - totals.packets_sent_dead
        on_air[link] += totals.packets_sent - totals.packets_sent_dead + totals.packets_resent
        corrupted[link] += totals.packets_corrupted
        lost[link] += totals.packets_lost - totals.packets_lost_dead
    found = []
    for edge in run.started.edges:
        link = (min(edge.devices), max(edge.devices))
        num_sent = sent[link]
        if run.started.links_change and link not in sent:  # no round has used it
            continue
        found.append(
            LinkLoss(
                devices=link,
                snr_db=fmean(np.array(edge.mean_sinr_db, dtype=float)),
                expected=fmean(edge.packet_loss),
                packets_sent=num_sent,
                transmissions=on_air[link],
                corrupted=corrupted[link] / on_air[link] if num_sent else float("nan"),
                # Packets that could not be queued count as lost but not as sent.
                lost=min(lost[link] / num_sent, 1.0) if num_sent else float("nan"),
            )
        )
    return found


def mean_stages_wall_s(run: History) -> Floats:
    """Return the mean host seconds of each stage, shape (stages, devices); 0 for devices without a round."""
    return np.array([np.divide(one.stages_wall_s, max(one.num_rounds, 1)) for one in run.devices]).T


def consensus(run: History) -> DeviceCurve:
    """Return the curve of the estimated consensus distance; it has no range over devices."""
    return run.consensus.over([0])
