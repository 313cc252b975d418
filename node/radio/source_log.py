"""Records whose values a device mixes in a round, and whether mixing has any effect on its model."""

from protocol.experiment.experiment import Experiment
from protocol.wire.sources import EXCHANGE, OPENING, TRAINING, Source

UPLINK, BACKHAUL_UP, BACKHAUL_DOWN, DOWNLINK = range(EXCHANGE, EXCHANGE + 4)
"""The steps of an exchange with servers."""


class SourceLog:
    """The sources of one device since its last report."""

    def __init__(self, experiment: Experiment, device: int) -> None:
        aggregation = experiment.aggregation
        self._device, self._num_servers = device, aggregation.num_servers
        to_client = OPENING if experiment.has_decisions else DOWNLINK
        self._downlink = BACKHAUL_DOWN if device < self._num_servers else to_client
        # Gossip may follow a tree or a ring that broke in the same round.
        self._first_gossip_step = EXCHANGE + 2 * experiment.devices * aggregation.is_scheduled
        self.gossip_step = 0
        self._sources = set[Source]()
        self._has_received = False
        self.has_effect = False
        """Whether mixing has ever changed the model."""

    def add(self, sender: int, step: int) -> None:
        """Record that some values of a sender are used in a step."""
        self._sources.add((step, sender, 0))

    def add_training(self) -> None:
        """Record that this device's own data have entered its model."""
        self.add(self._device, TRAINING)

    def add_donor(self, donor: int) -> None:
        """Record that this device returns to the run with the model of another."""
        self.add(donor, OPENING)
        self.has_effect = True

    def add_gossip(self, sender: int, age_rounds: int = 0) -> None:
        """Record a sender of the current gossip step, or of a server's analog sum."""
        self._sources.add((self._first_gossip_step + self.gossip_step, sender, age_rounds))

    def add_uplink(self, sender: int) -> None:
        """Record that a server uses the values of a client or of another server."""
        self.add(sender, BACKHAUL_UP if sender < self._num_servers else UPLINK)

    def add_downlink(self, server: int) -> None:
        """Record that this device takes values from its server."""
        self.add(server, self._downlink)

    def observe(self, *, has_changed: bool) -> None:
        """Record whether an exchange has changed the model; a method may apply earlier messages late."""
        self._has_received |= any(sender != self._device for _, sender, _ in self._sources)
        self.has_effect = has_changed and self._has_received

    def take(self) -> tuple[Source, ...]:
        """Return the sources in the order of their steps, and forget them."""
        sources, self._sources = self._sources, set()
        return tuple(sorted(sources))
