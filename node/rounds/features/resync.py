"""Restores the common model of SparseLoCo, which has no mixing that would remove a difference."""

from node.aggregation.collective.calls import Call, Collective
from node.aggregation.methods.sparse_loco import SparseLoCo
from node.host.stopwatch import Stopwatch
from node.peers.inbox import SyncInbox
from node.peers.neighbours import Peers
from node.rounds.features.feature import RoundFeature
from protocol.experiment.sections.radio import Radio
from protocol.host.notes import warn
from protocol.wire.frame import Kind
from protocol.wire.notice import Position

RESYNC_CALL = -1
"""It precedes the calls of a script, whose numbers then match even if only some devices resynchronise."""
MAX_INTERVAL_ROUNDS = 64


class Resync(RoundFeature):
    """Resynchronises diverged SparseLoCo models with an exact average over all devices, or logs a warning.

    The average is taken once all live devices can detect the difference. On a simulated radio, packet loss
    does not trigger an average, since one average costs as much as a hundred rounds.

    Args:
        method: The device's SparseLoCo optimiser.
        peers: The device's neighbours.
        collective: Computes the average.
        watch: Records the duration of the average as waiting time.
        is_allowed: Whether the experiment allows an exact average.
        advice: Text to append to the warning that the models differ.
    """

    def __init__(
        self,
        method: SparseLoCo,
        peers: Peers[SyncInbox],
        collective: Collective,
        watch: Stopwatch,
        *,
        is_allowed: bool,
        advice: str,
    ) -> None:
        self._method, self._peers, self._collective, self._watch = method, peers, collective, watch
        self._is_allowed = is_allowed
        self._is_ideal = collective.radio.config.kind == "ideal"
        self._advice = _remedy(collective.radio.config) + advice
        self._common_epoch = peers.epoch.number
        """The last correction epoch with a common model; each death and return begins another."""
        self._interval_rounds = 1
        """It doubles while averages do not help, as when two other devices cannot reach each other."""
        self._warnings: set[str] = set()

    def after_mixing(self, round_: int) -> None:
        """Check the exchange of a round; raises Leave."""
        peers, differs = self._peers, self._method.models_differed
        links = self._collective.radio.counters.links
        frames = [peers.inbox.get(n, Kind.PARAMETERS) for n, link in links.items() if link.missing != "dead"]
        is_complete = all(one and one.header.correction_epoch == peers.epoch.number for one in frames)
        is_complete &= not any(link.missing == "wall" for link in links.values())  # of a later bucket
        is_new = round_ == 0 or peers.epoch.number != self._common_epoch  # `model.start_from` may differ
        may_average = self._is_allowed and (self._is_ideal or is_new)
        if is_complete and differs and may_average and round_ % self._interval_rounds == 0:
            self._warn("devices had different models, so they took an exact average (aggregation.resync)")
            self._collective.call(Call.EXACT)
            self._common_epoch = peers.epoch.number
            if self._is_ideal:
                self._interval_rounds = min(2 * self._interval_rounds, MAX_INTERVAL_ROUNDS)
        elif differs or any(link.packets_lost or link.missing in ("air", "wall") for link in links.values()):
            self._warn(
                "devices missed sparse updates, so their models differ unless they are resynchronised"
                + self._advice
            )
        elif is_complete:
            self._common_epoch, self._interval_rounds = peers.epoch.number, 1
        self._collective.reducer.move_to(Position(round_ + 1))
        self._watch.lap("wait")

    def _warn(self, line: str) -> None:
        if line not in self._warnings:
            self._warnings.add(line)
            warn(line)


def _remedy(radio: Radio) -> str:
    if radio.kind == "ideal":
        return ""
    if radio.fade.kind != "none" and not radio.coherence_packets:
        return "; retransmissions meet the same fade, so strengthen the links, or set radio.coherence_packets"
    return "; raise radio.max_attempts of radio.arq"
