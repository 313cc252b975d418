"""Rounds that a server ends by `runtime.round_deadline_wall_s`, without the clients that are late.

Such a straggler gets a void frame in place of the model, so no backlog builds up on its link. It skips the
rounds that the server has ended meanwhile, and takes no local steps until it has a new model. So every update
starts from the model of its own round. A final average gives the last model to all clients.
"""
# See docs/decisions/aggregation.md#the-server

from node.aggregation.server.phases import Round
from node.aggregation.server.role import Role
from node.host.checkpoint import State
from protocol.experiment.participation import SERVER, chosen
from protocol.wire.frame import Kind

BACKLOG_WALL_S = 0.1
"""The longest pause between two frames that are waiting in a connection."""


class DeadlineRole(Role):
    """A server with a wall-clock deadline, or one of its clients."""

    _stragglers: frozenset[int] = frozenset()
    """On the server: the clients that missed the last deadline."""

    def state_dict(self) -> State:
        """Return the states of all phases, and whether this device lacks the model of the next round."""
        return super().state_dict() | {"sits_out": self.sits_out}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint, which may be of a run without a deadline."""
        super().load_state_dict(state)
        self.sits_out = state.get("sits_out", False)

    def _exchange(self, round_: Round) -> None:
        round_.skips_unheard = True
        super()._exchange(round_)
        if self._peers.device == SERVER:
            self._record_stragglers(round_)
            # A client that is still training learns from this that it can skip the round.
            self._peers.send_round_passed(round_.number + 1, self._links.radio.meter.air_s)
        else:
            model = self._peers.inbox.get(SERVER, Kind.PARAMETERS, part=self._phases[0].part)
            self.sits_out = model is None or model.is_void
            if self.sits_out and self._experiment.has_script:
                self._read_backlog(round_.number + 1)

    def _read_backlog(self, round_: int) -> None:
        """Find out whether the server has ended the next round, too, since a script rests for a whole loop.

        A socket holds only a few frames, and fetches further ones from its connection in the background.
        """
        peers = self._peers
        if peers.device in chosen(self._experiment, round_):  # otherwise it may not be late at all
            wait_wall_s = min(BACKLOG_WALL_S, self._experiment.runtime.round_deadline_wall_s / 4)
            while not peers.inbox.is_behind(round_) and peers.receive(wait_wall_s):
                pass

    def _record_stragglers(self, round_: Round) -> None:
        """Report exactly those updates as late that the deadline has cost."""
        inbox = self._peers.inbox
        for device in self._stragglers.intersection(chosen(self._experiment, round_.number)):
            self._links.link.record_missing(device)  # it had no model to train from
        returning = set(filter(inbox.is_returning, round_.unheard))
        for device in returning:  # it was not awaited
            self._links.radio.counters.links[device].missing = "dead"
        self._stragglers = frozenset(d for d in round_.unheard - returning if not inbox.has_ended(d))
