"""Costs of a round with two tiers: the phases of all edge servers, replayed in their order."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from itertools import count
from typing import TypeAlias

from coordinator.schedule.pricing.cost_from_snr import CostInputs
from protocol.arrays import Floats
from protocol.experiment.participation import SERVER
from protocol.link.access.star import Star, Turn, Way, backhaul_of, star_of

Send: TypeAlias = Callable[[list[Way], list[float], int], tuple[list[float], list[float]]]


class TieredRounds:
    """Uplinks in the clusters, the backhaul between edge servers, and downlinks in the clusters."""

    def __init__(self, inputs: CostInputs, send: Send, spent_j: Callable[[], float]) -> None:
        """send: simulates and charges some transmissions. spent_j: returns the energy of all so far."""
        self._experiment, self._send, self._spent_j = inputs.experiment, send, spent_j
        self.backhaul_j = 0.0
        turns, servers = inputs.network.turns, range(inputs.experiment.aggregation.num_servers)
        self._indices = [{j: (turns[i][j], turns[j][i]) for j in turns[i] if j in servers} for i in servers]

    def exchange(self, round_: int, ready_s: Floats, senders: Collection[int]) -> Floats:
        """Return when each device ends the exchange of a round; arguments as in `ServerReplay`."""
        experiment, received_s, ends_s = self._experiment, ready_s.copy(), ready_s.copy()
        free_s = defaultdict[tuple[int, int], float](float)  # by sender and turn
        draws = count(round_, 13)  # with one draw of losses for all phases, the slowest cluster would stay so

        def phase(links: Iterable[tuple[int, int, Turn]]) -> None:
            acks = defaultdict[tuple[int, int], dict[int, int]](dict)
            for sender, receiver, turn in links:
                acks[sender, turn.data][receiver] = turn.ack
            starts_s = [max(float(received_s[key[0]]), free_s[key]) for key in acks]
            times_s = self._send([Way(*key, turns) for key, turns in acks.items()], starts_s, next(draws))
            each = [(key, receiver) for key, turns in acks.items() for receiver in turns]
            for (key, receiver), arrival_s, end_s in zip(each, *times_s, strict=True):
                received_s[receiver], free_s[key] = (
                    max(received_s[receiver], arrival_s),
                    max(free_s[key], end_s),
                )
                for device in key[0], receiver:
                    ends_s[device] = max(ends_s[device], end_s)

        clusters = [star_of(experiment, round_, server) for server in range(len(self._indices))]
        backhaul = [backhaul_of(experiment, i, indices, round_) for i, indices in enumerate(self._indices)]
        phase(link for link in _uplinks(clusters) if link[0] in senders)
        before_j = self._spent_j()
        if experiment.graph.kind == "star":
            backhaul = [backhaul[SERVER]]
            phase(_uplinks(backhaul))
        phase(_downlinks(backhaul))
        self.backhaul_j += self._spent_j() - before_j
        phase(_downlinks(clusters))
        for star in clusters:  # a void frame brings the server's time
            ends_s[[d for d in star.clients if d not in star.downlinks]] = ends_s[star.server]
        return ends_s


def _uplinks(stars: Iterable[Star]) -> list[tuple[int, int, Turn]]:
    return [(client, star.server, turn) for star in stars for client, turn in star.uplinks.items()]


def _downlinks(stars: Iterable[Star]) -> list[tuple[int, int, Turn]]:
    return [(star.server, client, turn) for star in stars for client, turn in star.downlinks.items()]
