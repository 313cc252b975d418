"""What the radio of a device counted and spent in one round, and its form in a report."""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Literal, NamedTuple, TypeAlias

from node.radio.analog_log import AnalogLog
from protocol.link.budgets.energy_ledger import Ledger
from protocol.radio.hardware import Hardware
from protocol.radio.logged_values import Logged
from protocol.wire.link_counts import RunningCounts
from protocol.wire.messages.from_device import LinkReport, RoundCost
from protocol.wire.sent_sizes import SentSizes

Missing: TypeAlias = Literal["", "air", "wall", "dead"]


@dataclass
class LinkCounters(RunningCounts):
    """Counters of the link between this device and one neighbour, for one round."""

    attempts: int = 0
    missing: Missing = ""
    stale_rounds: int = 0
    sinr_sum: float = 0.0
    num_sinrs: int = 0


class RoundCounters:
    """The link statistics and logged values that a device collects for its report on one round."""

    def __init__(self) -> None:
        self.links = defaultdict[int, LinkCounters](LinkCounters)
        """The counters of the link to each neighbour. A link is reported once it has been looked up."""
        self.values_out_of_range = 0
        """The values in this round's frames that the codec could not represent."""
        self.sent_sizes: SentSizes | None = None
        self.method_log: Logged = {}

    @cached_property
    def analog_log(self) -> AnalogLog:
        """The log of the errors in this round's analog (over-the-air) sums of models."""
        return AnalogLog()

    def analog_values(self) -> dict[str, float]:
        """Return what an analog radio has logged, by name."""
        return self.analog_log.values() if "analog_log" in vars(self) else {}

    def add_link(self, device: int) -> None:
        """Include the link to a neighbour in the round's report, even if the link carries no traffic."""
        self.links[device]

    def add_out_of_range(self, num_values: int) -> None:
        """Count values that the codec could not represent."""
        self.values_out_of_range += num_values

    def add_sizes(self, sizes: SentSizes | None) -> None:
        """Add the sizes of a transmitted message to the round's totals."""
        self.sent_sizes = SentSizes.sum((self.sent_sizes, sizes))

    @contextmanager
    def reopening(self, links: dict[int, LinkCounters]) -> Iterator[None]:
        """Count the traffic in this context in `links`, the per-link counters of an earlier round."""
        current = self.links
        self.links = defaultdict(LinkCounters, links)
        try:
            yield
        finally:
            links.update(self.links)
            self.links = current


class Tally(NamedTuple):
    """The books of one round. Later rounds have their own, so it can be read at any time."""

    air_s: float
    """Simulated clock at the end of the round [s]."""
    ledger: Ledger
    counters: dict[int, LinkCounters]
    values_out_of_range: int
    has_bytes: bool
    """False with an analog radio, whose amplitudes are no bytes."""

    def state_dict(self) -> dict[str, Any]:
        """Return it as plain values."""
        counters = {device: vars(one) for device, one in self.counters.items()}
        return self._asdict() | {"ledger": self.ledger.state_dict(), "counters": counters}

    @classmethod
    def of_state(cls, hardware: Hardware, state: dict[str, Any]) -> "Tally":
        """Return the tally with such a state."""
        counters = {device: LinkCounters(**one) for device, one in state["counters"].items()}
        return cls(**{**state, "ledger": Ledger.of_state(hardware, state["ledger"]), "counters": counters})

    def link_reports(self) -> dict[int, LinkReport]:
        """Return the counters and costs of each link."""
        return {
            device: LinkReport(**vars(counters), **self.ledger.account(device)._asdict())
            for device, counters in sorted(self.counters.items())
        }

    def round_cost(self) -> RoundCost:
        """Return the simulated clock, and the costs that belong to no link."""
        ledger = self.ledger
        return RoundCost(
            air_s=self.air_s,
            compute_air_s=ledger.compute_air_s,
            slot_wait_air_s=ledger.slot_wait_air_s,
            compute_j=ledger.compute_j,
            idle_j=ledger.idle_j,
            extra_air_s=ledger.extra_air_s,
            extra_j=ledger.extra_j,
            side_information_j=ledger.side_information_j,
            tx_bytes=-(-ledger.tx_bits // 8) if self.has_bytes else None,
        )
