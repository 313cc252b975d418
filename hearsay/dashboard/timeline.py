"""What devices and links did over the rounds, and what was spent until each, in bounded memory.

Reports wait as rows of numbers and are added in batches: numpy takes longer for a call than for a row.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import nan

import numpy as np

from coordinator.results.history.blocks import Blocks
from coordinator.results.history.energy_totals import joules_of
from coordinator.results.log.choice_totals import MEAN_OVER, ChoiceTotals
from coordinator.results.log.totals import DeviceTotals
from hearsay.dashboard.stage_times import STAGES, StageTimes, grouped
from protocol.arrays import Floats, Int64s
from protocol.wire.messages.from_device import Report

MAX_SPANS = 1024
MAX_VALUES = 2**22
"""Most values of all spans; with many devices or links there are fewer spans."""
MAX_COSTS = 4096
"""Most rounds for which the costs so far are kept; those between them are interpolated."""
MAX_WAITING = 2**16
"""Most numbers that wait for their batch."""
AIR_STAGES = ("train", "send", "wait")
"""The parts of a round in simulated time. Waiting is the rest of the round, and includes receiving."""

_OF_REPORT = 8 + len(STAGES) + len(AIR_STAGES)
"""Numbers of a waiting report: round, device, loss, score, air_s, wall_s, bytes, joules, and the stages."""
_OF_DEVICE = 5 + len(STAGES) + len(AIR_STAGES)
"""Columns of a device: its reports, sum and number of losses, the same of scores, and the stages."""
_OF_PAIR = 4
"""Columns of a link: reports of it, frames missing, packets sent, packets lost."""
_FIELDS = ChoiceTotals._fields


class ChoiceTimeline:
    """Sums of the decisions in blocks of rounds."""

    def __init__(self, num_devices: int, *, max_blocks: int, max_values: int) -> None:
        self._sums = Blocks(np.add, num_devices * len(_FIELDS), max_blocks=max_blocks, max_values=max_values)

    def add(self, device: int, last_round: int, totals: ChoiceTotals) -> None:
        """Add the decisions of one round, or of consecutive ones that the log has only as sums."""
        row = self._sums.row_of(last_round)
        self._sums.values[row].reshape(-1, len(_FIELDS))[device] += totals

    def means(self, rounds: range) -> dict[str, Floats]:
        """Return each field of a choice by device, as a mean over whole blocks; NaN where no round counts."""
        block = self._sums.block
        rows = self._sums.values[rounds.start // block : -(-rounds.stop // block)]
        sums = dict(zip(_FIELDS, rows.sum(axis=0).reshape(-1, len(_FIELDS)).T, strict=True))
        return {name: sums[name] / np.where(sums[of], sums[of], np.nan) for name, of in MEAN_OVER.items()}


@dataclass(frozen=True)
class Span:
    """Means over consecutive rounds; NaN where there is no value."""

    first: int
    """First round, counted from 0."""
    has_reported: Sequence[bool]
    """By device, like the next three."""
    loss: Floats
    score: Floats
    """The last one so far."""
    stages_wall_s: Floats
    """Shape (devices, len(STAGES))."""
    stages_air_s: Floats
    """Shape (devices, len(AIR_STAGES))."""
    pairs: Int64s
    """Ends of the links in use, shape (links, 2)."""
    packet_loss: Floats
    missing: Floats
    """Share of frames that did not come."""
    since: int = 0
    """The round after the span before; thinned or skipped rounds lie between this and `first`."""


class Timeline:
    """The rounds of a run; score: name of the metric that is kept for each device."""

    def __init__(self, num_devices: int, score: str, *, has_radio: bool = True) -> None:
        self._num_devices = num_devices
        self._score = score
        self._has_radio = has_radio
        self._times = StageTimes(num_devices)
        self._air_s = [0.0] * num_devices
        """The simulated clock of each device."""
        self._spans = Blocks(np.add, num_devices * _OF_DEVICE, max_blocks=MAX_SPANS, max_values=MAX_VALUES)
        self._spent = Blocks(np.add, 2, max_blocks=MAX_COSTS)
        """Bytes and joules."""
        self._reached = Blocks(np.fmax, 3, max_blocks=MAX_COSTS)
        """Rounds, simulated and host seconds of the device that came furthest."""
        self._pairs: dict[tuple[int, int], int] = {}
        """Ends of a link, the smaller one first -> its number."""
        self._reports: list[float] = []
        self._links: list[float] = []
        self.choices: ChoiceTimeline | None = None
        """None without a policy. It has fewer columns than the spans, so its blocks are never longer."""

    def follow(self, score: str) -> None:
        """Keep this metric from now on, and forget the values of another one."""
        if score != self._score:
            self._settle()
            self._score = score
            for column in (3, 4):
                self._spans.values[:, column : self._num_devices * _OF_DEVICE : _OF_DEVICE] = 0

    def add(self, report: Report, wall_s: float) -> None:
        """Add a report; wall_s: host seconds of all rounds of its device so far."""
        device, round_, cost, pairs = report.device, report.round, report.cost, self._pairs
        joules = cost.compute_j + cost.idle_j + cost.extra_j
        for other, link in report.links.items():
            joules += link.tx_j + link.rx_j
            if link.packets_sent or link.attempts or link.missing or link.tx_air_s or link.packets_lost:
                pair = pairs.setdefault((device, other) if device < other else (other, device), len(pairs))
                sent = 0 if link.missing == "dead" else link.packets_sent
                self._links += (round_, pair, 1, bool(link.missing), sent, link.packets_lost)
        loss, score = nan if report.loss is None else report.loss, report.metrics.get(self._score, nan)
        self._reports += (round_, device, loss, score, cost.air_s, wall_s, report.bytes_sent, joules)
        self._reports += grouped(report.stages_wall_s, has_radio=self._has_radio)
        tx_air_s = sum(link.tx_air_s for link in report.links.values())
        wait_air_s = cost.air_s - self._air_s[device] - cost.compute_air_s - tx_air_s
        self._reports += (cost.compute_air_s, tx_air_s, max(wait_air_s, 0.0))
        self._air_s[device] = cost.air_s
        if report.choice:
            self._add_choices(device, round_, ChoiceTotals.of(report.choice))
        if len(self._reports) + len(self._links) > MAX_WAITING:
            self._settle()

    def add_thinned(self, device: int, totals: DeviceTotals, wall_s: float) -> None:
        """Add the costs and choices of rounds that the log has only as sums; wall_s: as in `add`."""
        self._air_s[device] = totals.air_s
        costs = [[totals.air_s, wall_s, totals.bytes_sent, joules_of(totals)]]
        self._add_costs(np.array([totals.last_round]), np.array(costs))
        if totals.choices:
            self._add_choices(device, totals.last_round, totals.choices)

    def _add_choices(self, device: int, last_round: int, totals: ChoiceTotals) -> None:
        if self.choices is None:
            self.choices = ChoiceTimeline(self._num_devices, max_blocks=MAX_SPANS, max_values=MAX_VALUES)
        self.choices.add(device, last_round, totals)

    @property
    def times(self) -> StageTimes:
        """Times of the stages in all rounds."""
        self._settle()
        return self._times

    def costs(self, rounds: Floats) -> dict[str, Floats]:
        """Return what was spent until the end of some rounds, counted from 1."""
        self._settle()
        known = self._reached.values[:, 0] > 0
        ends, air_s, wall_s = np.maximum.accumulate(self._reached.values[known]).T
        bytes_, joules = self._spent.values[known].cumsum(axis=0).T
        spent = {"wall_s": wall_s, "air_s": air_s, "bytes": bytes_, "joules": joules}
        return {name: np.interp(rounds, np.r_[0, ends], np.r_[0, values]) for name, values in spent.items()}

    def link_rounds(self) -> dict[tuple[int, int], float]:
        """Return the number of rounds in which each link was used, by its ends."""
        self._settle()
        reports = self._spans.values[:, self._num_devices * _OF_DEVICE :: _OF_PAIR].sum(axis=0)
        return {pair: float(reports[number]) / 2 for pair, number in self._pairs.items()}  # both ends report

    @property
    def span_rounds(self) -> int:
        """Rounds of a span."""
        self._settle()
        return self._spans.block

    def spans(self, num_rounds: int, max_numbers: int) -> list[Span]:
        """Return spans that begin within the first num_rounds, evenly spread, with about so many numbers.

        The last one is always among them.
        """
        end = -(-num_rounds // self.span_rounds)
        values, first_link = self._spans.values[:end], self._num_devices * _OF_DEVICE
        rows = np.flatnonzero(values[:, :first_link:_OF_DEVICE].any(axis=1))
        if not len(rows):
            return []
        each = first_link + _OF_PAIR * int(np.count_nonzero(values[rows[-1], first_link::_OF_PAIR]))
        each += self._num_devices * len(MEAN_OVER) if self.choices else 0
        wanted = min(len(rows), max(max_numbers // each, 1))
        chosen = rows[np.linspace(len(rows) - 1, 0, wanted).round().astype(int)[::-1]]
        pairs = np.array(list(self._pairs), dtype=np.int64).reshape(-1, 2)
        evaluated = values[:, 4:first_link:_OF_DEVICE] > 0
        newest = np.maximum.accumulate(evaluated * np.arange(len(values), dtype=np.int16)[:, None])
        before = [int(rows[rows < chosen[0]].max(initial=-1)), *chosen[:-1].tolist()]
        each_row = zip(chosen.tolist(), before, strict=True)
        return [self._span(row, earlier, newest[row], pairs) for row, earlier in each_row]

    def _span(self, row: int, before: int, evaluated: Int64s, pairs: Int64s) -> Span:
        """Return a span; before: the row of the span before; evaluated: that of each device's last score."""
        values, first_link = self._spans.values, self._num_devices * _OF_DEVICE
        devices = values[row, :first_link].reshape(-1, _OF_DEVICE)
        links = values[row, first_link:].reshape(-1, _OF_PAIR)
        used, scores = links[:, 0] > 0, np.arange(3, first_link, _OF_DEVICE)
        reports, missing, sent, lost = links[used].T
        return Span(
            first=row * self._spans.block,
            has_reported=(devices[:, 0] > 0).tolist(),
            loss=ratio(devices[:, 1], devices[:, 2]),
            score=ratio(values[evaluated, scores], values[evaluated, scores + 1]),
            stages_wall_s=ratio(devices[:, 5 : -len(AIR_STAGES)], devices[:, :1]),
            stages_air_s=ratio(devices[:, -len(AIR_STAGES) :], devices[:, :1]),
            pairs=pairs[used],
            packet_loss=np.minimum(ratio(lost, sent), 1),  # one end may not have reported yet
            missing=missing / reports,
            since=(before + 1) * self._spans.block,
        )

    @np.errstate(over="ignore", invalid="ignore")  # the losses of a run that diverges
    def _settle(self) -> None:
        if not self._reports:
            return
        reports = np.array(self._reports, dtype=float).reshape(-1, _OF_REPORT)
        links = np.array(self._links, dtype=float).reshape(-1, 2 + _OF_PAIR)
        self._reports, self._links = [], []
        rounds, devices = reports[:, :2].astype(np.int64).T
        is_known, stages = np.isfinite(reports[:, 2:4]), reports[:, 8:]
        known = np.where(is_known, reports[:, 2:4], 0)
        columns = [np.ones(len(reports)), known[:, 0], is_known[:, 0], known[:, 1], is_known[:, 1], stages]
        first_link = self._num_devices * _OF_DEVICE
        self._spans.widen(first_link + len(self._pairs) * _OF_PAIR)
        self._spans.add(rounds, devices * _OF_DEVICE, np.column_stack(columns))
        link_rounds, pairs = links[:, :2].astype(np.int64).T
        self._spans.add(link_rounds, first_link + pairs * _OF_PAIR, links[:, 2:])
        self._times.add(devices, stages[:, : len(STAGES)])
        self._add_costs(rounds, reports[:, 4:8])

    def _add_costs(self, rounds: Int64s, costs: Floats) -> None:
        """Add rows of air_s, wall_s, bytes and joules."""
        self._reached.add(rounds, np.zeros_like(rounds), np.column_stack([rounds + 1, costs[:, :2]]))
        self._spent.add(rounds, np.zeros_like(rounds), costs[:, 2:])


def ratio(parts: Floats, wholes: Floats) -> Floats:
    """Return parts / wholes, and NaN where the whole is 0."""
    return parts / np.where(wholes, wholes, np.nan)
