"""The scores of a device that is stopped amid a round, when its model may differ from the last scored one."""
# See docs/decisions/results.md#test-scores

from contextlib import suppress
from time import monotonic

from node.builtin.round_records import RoundRecords
from node.control.control import Leave
from node.host.turns import pass_turn
from node.lifecycle.stages import Participant
from protocol.host.progress import on_progress
from protocol.wire.messages.from_device import STOP_SCORING_WALL_S, Waiting


def score_after_stop(participant: Participant, records: RoundRecords) -> None:
    """Score the model that a stopped device has saved, unless that takes over `STOP_SCORING_WALL_S`."""
    deadline_s = monotonic() + STOP_SCORING_WALL_S
    if (coordinator := participant.session.coordinator) and not coordinator.absent:
        coordinator.send(Waiting(is_scoring=True))
    pass_turn()  # the other devices of a worker save their models first, in case the process is killed

    def advance() -> None:
        if monotonic() > deadline_s:
            raise Leave("the stop must not wait any longer")
        with suppress(Leave):  # it is known already
            participant.averager.heartbeats.advance()

    with suppress(Leave), on_progress(advance):  # the summary then says that it has scored another model
        records.score_saved_model()
