"""The device's part in `peer.epochs`: it meets the others after each epoch, and finds the first one."""
# See docs/decisions/scripts.md#resumed-scripts

from typing import NamedTuple

from node.aggregation.collective.calls import Call, Meeting
from node.script.calls import AT_EPOCH, IN_EPOCHS
from node.script.rounds import ScriptRounds
from protocol.errors import BadInput
from protocol.host.notes import note, say, warn


class Reached(NamedTuple):
    """The number of finished epochs, and whether the devices store that state now."""

    epoch: int
    is_stored: bool


def begin(rounds: ScriptRounds) -> tuple[str, int, int] | None:
    """Return the device's folder, its number and its own epoch; None if the loop only counts."""
    epochs = rounds.stored.epochs
    if epochs.files is None:
        return None
    if epochs.is_used:
        warn("peer.epochs: a second loop is not stored; a resume repeats it, and the last epoch of the first")
        return None
    if rounds.stored.watch.has_stepped:
        raise BadInput("peer.epochs: cannot restore steps before its loop; take them in its first epoch")
    epochs.is_used = True
    rounds.begin_epochs()
    return str(epochs.files.folder.absolute()), epochs.files.device, epochs.newest


def find_epoch(rounds: ScriptRounds, num_epochs: int, restored: list[str]) -> Reached:
    """Return the epoch with which the loop begins; restored: the types of its objects. Raises Leave."""
    epochs = rounds.stored.epochs
    if epochs.numbers or rounds.has_returned:
        rounds.stored.watch.note_checkpoint()
    if rounds.has_returned:
        reached = _wait_for_epoch(rounds, num_epochs)
        say(f"the script has rejoined the run, and continues after epoch {reached.epoch}")
        return reached
    if epochs.lacks_common:
        rounds.stored.watch.note_position()
        warn(
            "the devices have stored no common epoch, so all continue from the newest model; the result will "
            "differ from that of an uninterrupted run"
        )
        return meet(rounds, epochs.newest)
    if epochs.is_common:
        rounds.load_epoch()
        say(
            f"the script continues after epoch {epochs.newest}, at round {rounds.round}; restored: "
            f"{', '.join(['the model', *restored])} and the global random generators; all other variables "
            "start anew"
        )
    return Reached(epochs.newest, is_stored=False)


def _wait_for_epoch(rounds: ScriptRounds, num_epochs: int) -> Reached:
    """Follow the rounds of a running run without steps, until its devices end an epoch or their loops."""
    while True:
        meeting = rounds.attend_call()
        if reached := _reached_in(meeting):
            return reached
        if meeting.callers.keys() == {Call.LEAVE}:
            are_others_leaving = meeting.callers[Call.LEAVE][0] > 0
            return Reached(num_epochs if are_others_leaving else rounds.stored.epochs.newest, is_stored=False)


def meet(rounds: ScriptRounds, epoch: int) -> Reached:
    """End the round, and wait for all devices; return the newest epoch among them. Raises Leave."""
    meeting = rounds.end_epoch(AT_EPOCH + epoch)
    rounds.stored.epochs.note_cut(meeting.cut)
    reached = _reached_in(meeting) or Reached(epoch, is_stored=False)
    if not reached.is_stored:
        note("peer.epochs: no epoch is stored while another device has left its loop, or makes other calls")
    return reached


def _reached_in(meeting: Meeting) -> Reached | None:
    """Return the epoch that has ended in a meeting. It is stored only if no device makes another call."""
    served = min(meeting.callers)
    num_steps, _ = meeting.callers[served]
    if served is not Call.AVERAGE or not AT_EPOCH <= num_steps < IN_EPOCHS:
        return None
    return Reached(num_steps - AT_EPOCH, all(one < IN_EPOCHS for one, _ in meeting.callers.values()))
