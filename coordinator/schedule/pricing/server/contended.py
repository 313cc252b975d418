"""Costs of a server with random access: some rounds are simulated, and the others repeat them."""

from collections import defaultdict
from collections.abc import Mapping

import numpy as np

from coordinator.schedule.pricing.contended import Contended, ContendedLinks, played_rounds, radio_j
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.frames import Hops, SimulatedLinks
from coordinator.schedule.pricing.simulation import Frames
from protocol.arrays import Floats
from protocol.experiment.participation import SERVER, max_clients
from protocol.link.access.star_medium import StarMedium


class ContendedRounds:
    """Prices the exchange of each round."""

    def __init__(self, inputs: CostInputs, air: SimulatedLinks, uplink: Frames) -> None:
        experiment = self._experiment = inputs.experiment
        self._air, self._uplink, self._downlink = air, uplink, inputs.whole
        self._access = inputs.whole.grid.of_gossip
        self._medium = StarMedium(experiment, self._access, inputs.whole.grid.sensed_power)
        self._num_vectors = experiment.correction_spec.num_vectors
        self._rounds = played_rounds(experiment, max_clients(experiment) * inputs.layout.num_packets)
        self._played = defaultdict[tuple[bool, int], list[tuple[list[int], list[Contended]]]](list)
        """Direction and number of clients -> the devices and the steps of each simulated round."""

    @property
    def collided(self) -> float | None:
        """Share of the uplinks' packets that collisions have destroyed in the first attempt."""
        rounds = [steps for (is_up, _), played in self._played.items() if is_up for _, steps in played]
        return float(np.mean([steps[0].collided for steps in rounds])) if rounds else None

    def exchange(
        self, round_: int, ready_s: Floats, ranks: Mapping[int, int], down: list[int]
    ) -> tuple[Floats, Floats, Floats]:
        """Return when each device ends the exchange of a round, and its joules for sending and receiving.

        ready_s: when each has trained. ranks: of the clients that send. down: the clients that receive.
        """
        up = list(ranks)
        uplinks, downlinks = self._steps(round_, up, is_up=True), self._steps(round_, down, is_up=False)
        sent_s, received_s = ready_s[up], np.zeros(len(down))
        for part in range(self._num_vectors):
            sent_s = sent_s + (uplinks[part].took_s[0] if up else 0.0)
            summed_s = max([ready_s[SERVER], *(sent_s - self._access.ack_turn_s), *received_s])
            received_s = summed_s + downlinks[part].took_s[0] if down else received_s
        ends_s = np.full_like(ready_s, max([ready_s[SERVER], *sent_s, *received_s]))
        ends_s[down] = np.maximum(received_s, ready_s[down])
        on_s, active = np.zeros_like(ready_s), [SERVER, *up, *down]
        if not (up or down):
            return ends_s, on_s, on_s
        on_s[active] = (ends_s - ready_s)[active]
        return ends_s, *radio_j(self._experiment, [*uplinks, *downlinks], on_s)

    def _steps(self, round_: int, clients: list[int], *, is_up: bool) -> list[Contended]:
        """Return the transmission of each vector in one direction; none without clients."""
        if not clients:
            return []
        played, devices = self._played[is_up, len(clients)], [SERVER, *clients]
        if round_ in self._rounds or not played:
            played.append((devices, self._play(round_, clients, is_up=is_up)))
            return played[-1][1]
        earlier, steps = played[round_ % len(played) if round_ >= self._rounds.stop else -1]

        def moved(seconds: Floats) -> Floats:
            found = np.zeros_like(seconds)
            found[devices] = seconds[earlier]
            return found

        return [step._replace(tx_s=moved(step.tx_s), rx_s=moved(step.rx_s)) for step in steps]

    def _play(self, round_: int, clients: list[int], *, is_up: bool) -> list[Contended]:
        if is_up:
            hops = Hops.of((device, [SERVER]) for device in clients)
        elif self._experiment.radio.cast == "unicast":
            hops = Hops.of((SERVER, [device]) for device in clients)
        else:
            hops = Hops.of([(SERVER, clients)])
        cut, grid = self._uplink if is_up else self._downlink
        losses = self._air.losses(hops, cut)
        links = ContendedLinks(self._experiment, self._access, grid.layout, self._medium, hops)
        return links.steps(losses[[round_ % len(losses)]], [round_], self._num_vectors)
