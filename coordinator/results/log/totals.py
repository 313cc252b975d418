"""Running totals of a run, for each device and each direction of a link.

They take the same memory for any number of rounds.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from operator import add, attrgetter

from coordinator.results.log.choice_totals import ChoiceTotals
from coordinator.results.log.real_totals import RealLinkTotals, RealTotals
from coordinator.results.log.value_totals import ValueTotals
from protocol.radio.analog_values import BUILT_IN
from protocol.wire.class_counts import ClassReport
from protocol.wire.link_counts import LINK_COUNTS, RunningCounts
from protocol.wire.messages.from_device import LinkReport, Report, RoundCost, Stages
from protocol.wire.sent_sizes import SentSizes

_SUMMED = (*LINK_COUNTS, "tx_air_s", "tx_j", "rx_j", "sinr_sum", "num_sinrs")
_STAGES = attrgetter(*Stages.model_fields)


def total_bytes(parts: Iterable[int | None]) -> int | None:
    """Return the sum of some `tx_bytes`; None if one is missing, since a partial sum would mislead."""
    counts = list(parts)
    return None if None in counts else sum(filter(None, counts))


@dataclass
class LinkTotals(RunningCounts):
    """What a device reported about its traffic with one neighbour; fields as in `LinkReport`."""

    packets_lost_dead: int = 0
    """Part of `packets_lost` in rounds in which the neighbour was dead."""
    packets_sent_dead: int = 0
    """The same part of `packets_sent`; these were neither delivered nor lost."""
    tx_air_s: float = 0.0
    tx_j: float = 0.0
    rx_j: float = 0.0
    sinr_sum: float = 0.0
    num_sinrs: int = 0
    missing: Counter[str] = field(default_factory=Counter)
    """Reason -> number of frames; the empty reason counts frames that were mixed."""
    stale_rounds: int = 0
    """Sum over the frames that were mixed."""
    rounds_received: int = 0
    """Rounds in which a new frame was mixed."""
    is_silent: bool = True
    """Whether the host delivered no frame of the neighbour in any round."""
    rounds_mixed: int = 0
    """Rounds in which the neighbour was among the device's sources."""
    last_mixed_round: int = -1
    rounds_failed: int = 0
    """Rounds in which its frame was lost or late in the simulation, so that no value was mixed."""
    failed_streak: int = 0
    """Those of them since `last_mixed_round`."""
    missing_streak: int = 0
    """The latest consecutive rounds in which its frame was missing as `wall` or `dead`."""
    missing_since_mixed: int = 0
    """All such rounds since `last_mixed_round`."""

    def add_outcome(self, link: LinkReport, round_: int, *, is_mixed: bool) -> None:
        """Add whether any value of the neighbour was mixed in a round."""
        if is_mixed:
            self.rounds_mixed += 1
            self.last_mixed_round, self.failed_streak, self.missing_streak = round_, 0, 0
            self.missing_since_mixed = 0
        elif link.missing in ("wall", "dead"):
            self.missing_streak += 1
            self.missing_since_mixed += 1
        else:
            has_failed, self.missing_streak = bool(link.attempts or link.missing), 0
            self.rounds_failed += has_failed
            self.failed_streak += has_failed

    def add(self, link: LinkReport) -> None:
        """Add the traffic of a round."""
        self._add_traffic(link)
        if link.missing == "dead":
            self.packets_lost_dead += link.packets_lost
            self.packets_sent_dead += link.packets_sent
        self.missing[link.missing] += 1
        self.stale_rounds += 0 if link.missing else link.stale_rounds
        self.rounds_received += bool(link.attempts and not link.missing)
        self.is_silent &= link.missing == "wall" and not link.attempts

    def extend(self, later: "LinkTotals") -> None:
        """Add the totals of later rounds."""
        self._add_traffic(later)
        self.packets_lost_dead += later.packets_lost_dead
        self.packets_sent_dead += later.packets_sent_dead
        self.missing += later.missing
        self.stale_rounds += later.stale_rounds
        self.rounds_received += later.rounds_received
        self.is_silent &= later.is_silent
        self.rounds_mixed += later.rounds_mixed
        self.last_mixed_round = max(self.last_mixed_round, later.last_mixed_round)
        self.rounds_failed += later.rounds_failed
        self.failed_streak = later.failed_streak + self.failed_streak * (not later.rounds_mixed)
        earlier = 0 if later.rounds_mixed else self.missing_since_mixed
        self.missing_since_mixed = earlier + later.missing_since_mixed
        continues = later.missing_streak == later.missing.total()
        self.missing_streak = later.missing_streak + self.missing_streak * continues

    def _add_traffic(self, link: "LinkReport | LinkTotals") -> None:
        totals, more = vars(self), vars(link)
        for name in _SUMMED:
            totals[name] += more[name]


@dataclass
class DeviceTotals:
    """What a device reported; fields as in `Report`."""

    num_rounds: int = 0
    last_round: int = -1
    last_mixed_round: int = -1
    """Last round in which values of other devices entered its model."""
    local_steps: int | None = 0
    counted_cycles: float = 0.0
    """The processor cycles that a script has counted for its local steps."""
    bytes_sent: int = 0
    counted_bytes: int = 0
    """The sum of `RoundCost.tx_bytes` over the rounds that have it."""
    counted_rounds: int = 0
    frames_dropped: int = 0
    deadlines_missed: int = 0
    values_out_of_range: int = 0
    faults: set[int] = field(default_factory=set)
    diverged: int | None = None
    """First round in which its parameters or losses were not finite."""
    loss: float | None = None
    """Last training loss."""
    metrics: dict[str, float] = field(default_factory=dict)
    """Last value of each metric of the task."""
    classes: ClassReport | None = None
    """The classes in its last evaluation."""
    air_s: float = 0.0
    """Its simulated clock."""
    compute_air_s: float = 0.0
    slot_wait_air_s: float = 0.0
    compute_j: float = 0.0
    idle_j: float = 0.0
    extra_air_s: float = 0.0
    extra_j: float = 0.0
    side_information_j: float = 0.0
    wall_s: float = 0.0
    stages_wall_s: tuple[float, ...] = (0.0,) * len(Stages.model_fields)
    evaluation_wall_s: float = 0.0
    links: dict[int, LinkTotals] = field(default_factory=dict)
    """Neighbour -> traffic with it."""
    real: RealTotals | None = None
    """None without links to other hosts."""
    choices: ChoiceTotals | None = None
    """None without a policy."""
    analog: dict[str, ValueTotals] = field(default_factory=dict)
    """The built-in values of the analog radio, by name."""
    sent_sizes: SentSizes | None = None

    @property
    def tx_bytes(self) -> int | None:
        """The bytes that it has transmitted; None unless all its rounds have counted them."""
        return self.counted_bytes if self.counted_rounds == self.num_rounds else None

    def add(self, report: Report) -> None:
        """Add the report of a round."""
        self._add_common(report, report.cost)
        self.counted_bytes += report.cost.tx_bytes or 0
        self.counted_rounds += report.cost.tx_bytes is not None
        self.num_rounds += 1
        self.last_round = max(self.last_round, report.round)
        self.frames_dropped += sum(report.dropped.values())
        if self.diverged is None and report.diverged:
            self.diverged = report.round
        self.stages_wall_s = tuple(map(add, self.stages_wall_s, _STAGES(report.stages_wall_s)))
        senders = {sender for _, sender, _ in report.sources or () if sender != report.device}
        averaged = report.averaged
        only_relays = averaged is not None and not averaged.broken and averaged.blocks_kept == averaged.blocks
        if senders and report.mixing_has_effect and not only_relays:
            self.last_mixed_round = report.round
        for neighbour, link in report.links.items():
            if neighbour not in self.links:
                self.links[neighbour] = LinkTotals()
            self.links[neighbour].add(link)
            self.links[neighbour].add_outcome(link, report.round, is_mixed=neighbour in senders)
        if report.choice:
            self.choices = ChoiceTotals.sum((self.choices, ChoiceTotals.of(report.choice)))
        for name, value in report.analog_values.items():
            if name in BUILT_IN:
                self._add_analog(name, ValueTotals.of(value))
        if report.traffic or self.real:
            self.real = self.real or RealTotals()
            self.real.add_links({n: RealLinkTotals.of(one) for n, one in report.traffic.items()})
            missing = {n: Counter[str]((link.missing,)) for n, link in report.links.items()}
            self.real.add_frames(report.round, report.round, missing)

    def extend(self, later: "DeviceTotals") -> None:
        """Add the totals of later rounds."""
        self._add_common(later, later)
        self.counted_bytes += later.counted_bytes
        self.counted_rounds += later.counted_rounds
        self.num_rounds += later.num_rounds
        self.last_round = max(self.last_round, later.last_round)
        self.last_mixed_round = max(self.last_mixed_round, later.last_mixed_round)
        self.frames_dropped += later.frames_dropped
        if self.diverged is None:
            self.diverged = later.diverged
        self.stages_wall_s = tuple(map(add, self.stages_wall_s, later.stages_wall_s))
        for neighbour, link in later.links.items():
            self.links.setdefault(neighbour, LinkTotals()).extend(link)
        if later.choices:
            self.choices = ChoiceTotals.sum((self.choices, later.choices))
        for name, totals in later.analog.items():
            self._add_analog(name, totals)
        if later.real or self.real:
            self.real = self.real or RealTotals()
            self.real.add_links(later.real.links if later.real else {})
            missing = {n: link.missing for n, link in later.links.items()}
            self.real.add_frames(later.last_round + 1 - later.num_rounds, later.last_round, missing)

    def _add_analog(self, name: str, totals: ValueTotals) -> None:
        self.analog[name] = self.analog.get(name, ValueTotals()) + totals

    def _add_common(self, rounds: "Report | DeviceTotals", cost: "RoundCost | DeviceTotals") -> None:
        """Add the fields that reports and totals have in common."""
        so_far, more = self.local_steps, rounds.local_steps
        self.local_steps = None if so_far is None or more is None else so_far + more
        self.counted_cycles += rounds.counted_cycles
        self.bytes_sent += rounds.bytes_sent
        self.deadlines_missed += rounds.deadlines_missed
        self.values_out_of_range += rounds.values_out_of_range
        if rounds.sent_sizes:
            self.sent_sizes = SentSizes.sum((self.sent_sizes, rounds.sent_sizes))
        self.loss = self.loss if rounds.loss is None else rounds.loss
        self.faults.update(rounds.faults)
        self.metrics |= rounds.metrics
        self.classes = rounds.classes or self.classes
        self.wall_s += rounds.wall_s
        self.evaluation_wall_s += rounds.evaluation_wall_s
        self.air_s = max(self.air_s, cost.air_s)
        self.compute_air_s += cost.compute_air_s
        self.slot_wait_air_s += cost.slot_wait_air_s
        self.compute_j += cost.compute_j
        self.idle_j += cost.idle_j
        self.extra_air_s += cost.extra_air_s
        self.extra_j += cost.extra_j
        self.side_information_j += cost.side_information_j
