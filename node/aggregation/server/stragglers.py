"""Rounds that end while slow devices still compute or send.

On the host, every device still finishes its local steps and sends its frame within the round. In simulated
time that frame may belong to a later round. So the work runs in the background: the device's clock follows
the server's, and the server sends it no model until its update has arrived. Without a model, a device takes
no local steps.
"""

from node.aggregation.server.phases import Round
from node.aggregation.server.role import Role
from node.host.checkpoint import State
from protocol.experiment.participation import SERVER
from protocol.wire.frame import Kind


class StragglerRole(Role):
    """A server that does not wait for all its clients, or one of these clients."""

    _began_air_s = 0.0
    _busy_until_air_s: tuple[tuple[int, float], ...] = ()

    def state_dict(self) -> State:
        """Return the states of all phases, and who is busy."""
        busy = [list(entry) for entry in self._busy_until_air_s]
        return super().state_dict() | {"sits_out": self.sits_out, "busy_until_air_s": busy}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        super().load_state_dict(state)
        # A script may have saved its state before the experiment had a deadline.
        self.sits_out = state.get("sits_out", False)
        self._busy_until_air_s = tuple(state.get("busy_until_air_s", ()))

    def begin_round(self, round_: int) -> None:
        """Keep the model from which this device trains, and the time."""
        super().begin_round(round_)
        self._began_air_s = self._links.radio.meter.air_s

    def postpone_round(self, delay_air_s: float) -> None:
        """Let the round begin now; its local steps have not been charged yet."""
        self._began_air_s = self._links.radio.meter.air_s

    def _exchange(self, round_: Round) -> None:
        if self._peers.device == SERVER:
            self._serve(round_)
        else:
            self._follow_server(round_)

    def _serve(self, round_: Round) -> None:
        aggregation = self._experiment.aggregation
        if aggregation.staleness_rounds:  # the server's own update waits in its queue like any other
            self._links.radio.meter.advance_clock(self._began_air_s)
        deadline_air_s = self._began_air_s + aggregation.round_deadline_air_s
        round_.deadline_air_s = max(deadline_air_s, round_.ready_air_s)
        round_.busy_until_air_s = dict(self._busy_until_air_s)
        super()._exchange(round_)
        self._busy_until_air_s = tuple(round_.busy_until_air_s.items())
        self.sits_out = SERVER in round_.busy_until_air_s

    def _follow_server(self, round_: Round) -> None:
        radio, inbox = self._links.radio, self._peers.inbox
        radio.meter.advance_clock(self._began_air_s)
        super()._exchange(round_)
        model, last = (inbox.get(SERVER, Kind.PARAMETERS, part=self._phases[k].part) for k in (0, -1))
        self.sits_out = model is None or model.is_void
        if last is not None and last.is_void:
            radio.meter.advance_clock(min(max(last.header.air_s, self._began_air_s), radio.meter.air_s))
