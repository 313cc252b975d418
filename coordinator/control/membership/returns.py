"""How a device that was lost takes part again, as a new process.

A living neighbour, its donor, sends it parameters and round. The others learn its new address.
"""
# See docs/decisions/failures.md#restarted-devices

from dataclasses import dataclass
from math import inf

from coordinator.control.member import Member, OutgoingMessage
from coordinator.control.membership.late_joins import ABSENT
from coordinator.control.start.reachability import find_address_changes
from coordinator.control.start.start_messages import StartMessages
from coordinator.results.folder.resume_point import after_faults
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.workers import worker_size
from protocol.host.storage.checksums import intact_checkpoints
from protocol.host.storage.run_files import checkpoint_file, find_checkpoints
from protocol.wire.messages.from_coordinator import ChangeAddress, DeviceDied, DeviceReturned, Resume, Stop
from protocol.wire.messages.from_device import Ready
from protocol.wire.model_difference import model_difference


def can_return(experiment: Experiment) -> bool:
    """Say whether a device can take part again alone.

    In lockstep, and with the memory transport, none can; nor with analog differences, since these refer
    to copies of what the device had sent.
    """
    has_copies = experiment.radio.kind == "analog" and experiment.radio.analog.payload == "differences"
    return experiment.transport.kind == "zmq" and not has_copies


@dataclass
class Returns:
    """The devices of a run that return."""

    run_dir: str
    starts: StartMessages

    @property
    def _is_isolated(self) -> bool:
        """Whether devices exchange nothing; one that returns then repeats rounds from its checkpoint on."""
        return self.starts.experiment.aggregation.kind == "none"

    def readmit(self, member: Member, ready: Ready, now_s: float) -> list[OutgoingMessage]:
        """Let a lost device take part again, unless it cannot; `member.lost` says so."""
        donor = self._find_donor(member) or self._find_taker(member)
        if donor is None and not self._is_isolated:
            return [
                OutgoingMessage(
                    member.peer, Stop(failure="no neighbour is left from which to copy the model")
                )
            ]
        others = {m.device: m.ready for m in self.starts.members if m.ready is not None and m is not member}
        if failure := self.find_other_model(member.device, ready):
            return [OutgoingMessage(member.peer, Stop(failure=failure))]
        try:
            detours = find_address_changes([ready, *others.values()], [member.device, *others])
        except BadInput as error:
            return [OutgoingMessage(member.peer, Stop(failure=str(error)))]
        if 0 in detours:
            return [OutgoingMessage(member.peer, ChangeAddress(towards=detours[0]))]
        resume = self._resume(member)
        member.readmit(ready)
        if donor:
            member.take_from(donor)
        member.last_heard_s = now_s
        start = self.starts.of(member.device, None, resume)
        return [OutgoingMessage(member.peer, start), *self.reconnect(member)]

    def find_other_model(self, device: int, ready: Ready) -> str:
        """Return how the model of a new process differs from that of the others; empty if it does not."""
        for other in self.starts.members:
            if other.device != device and other.ready and other.ready.schema_hash != ready.schema_hash:
                return (
                    f"it has built a different model: {model_difference(ready, other.ready, 'the others:')}"
                )
        return ""

    def has_donor(self, member: Member) -> bool:
        """Say whether a device could get its parameters now."""
        return self._is_isolated or (self._find_donor(member) or self._find_taker(member)) is not None

    def reconnect(self, member: Member) -> list[OutgoingMessage]:
        """Tell a device that is back, and its neighbours, all that they may have missed."""
        messages = []
        for neighbour in self.starts.neighbours_of(member):
            if not neighbour.active:
                death = DeviceDied(device=neighbour.device, incarnation=neighbour.incarnation)
                messages.append(OutgoingMessage(member.peer, death))
            elif member.ready and neighbour.ready:  # else one has not told this coordinator its address yet
                messages += [self._tell(neighbour, member), self._tell(member, neighbour)]
        return messages

    def _resume(self, member: Member) -> Resume:
        """Return where a device continues after its death."""
        device = member.device
        checkpoints = find_checkpoints(self.run_dir).get(device, [])
        if self._is_isolated:  # other devices can do without theirs
            checkpoints = intact_checkpoints(self.run_dir, device, checkpoints)
        last = member.rounds if self._is_isolated else inf  # it repeats rounds that were not reported
        saved = max((rounds for rounds in checkpoints if rounds <= last), default=0)
        checkpoint = str(checkpoint_file("", device, saved)) if saved else ""
        faults_from = after_faults(self.starts.experiment, device, member.rounds, died=True)
        if self._is_isolated:
            return Resume(rounds=saved, checkpoint=checkpoint, faults_from=faults_from)
        return Resume(
            rounds=member.rounds,
            checkpoint=checkpoint,
            faults_from=faults_from,
            air_s=max(m.air_s for m in self.starts.members),
            spent_j=member.spent_j,
            anew=True,
            joins=True,
            is_restart=member.lost != ABSENT,
        )

    def _find_donor(self, member: Member) -> Member | None:
        """Return a neighbour that has current parameters; None if no such neighbour lives."""
        able = [m for m in self.starts.neighbours_of(member) if m.active and m.donor is None]
        if self.starts.experiment.links_change:  # some may be many rounds ahead
            able.sort(key=lambda m: m.rounds)
        return min(able, key=lambda m: m.ready is None, default=None)  # rather one that has rejoined

    def _find_taker(self, member: Member) -> Member | None:
        """Return a neighbour that can pass on the parameters for which it waits.

        Most devices of a dead worker may have no neighbour outside it, and would return one per round.
        """
        if worker_size(self.starts.experiment) == 1:
            return None
        return next((m for m in self.starts.neighbours_of(member) if m.active), None)

    def _tell(self, neighbour: Member, member: Member) -> OutgoingMessage:
        [seen] = [link for link in self.starts.links_of(neighbour) if link.device == member.device]
        needs_parameters = neighbour is member.donor
        return OutgoingMessage(
            neighbour.peer, DeviceReturned(neighbour=seen, needs_parameters=needs_parameters)
        )

    def taking_from(self, donor: Member) -> list[Member]:
        """Return the devices that wait for the parameters of this one."""
        neighbours = (self.starts.members[n] for n in self.starts.network.turns[donor.device])
        return [m for m in neighbours if m.donor is donor]

    def replace_donor(self, donor: Member) -> tuple[list[OutgoingMessage], list[Member]]:
        """Find another donor for devices that may still wait for the parameters of this one.

        Returns messages to send, and the devices without any donor.
        """
        messages, stranded = list[OutgoingMessage](), list[Member]()
        for member in self.taking_from(donor):
            if other := self._find_donor(member):
                member.take_from(other)
                messages.append(self._tell(other, member))
            else:
                member.end_wait()
                messages.append(OutgoingMessage(member.peer, Stop()))
                stranded.append(member)
        return messages, stranded
