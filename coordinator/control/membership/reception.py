"""Receives the new processes of a run: gives each a device, checks its data, or refuses it."""

from dataclasses import dataclass, field
from typing import Protocol

from coordinator.control.member import Member, OutgoingMessage, State
from coordinator.control.members import Members
from coordinator.control.membership.device_numbers import DeviceNumbers
from coordinator.control.start.data_agreement import DataAgreement
from protocol.experiment.experiment import Experiment
from protocol.host.loss import Loss
from protocol.host.status import own_status
from protocol.wire.messages.base import PROTOCOL_VERSION
from protocol.wire.messages.from_coordinator import DataAgreed, HeaderAccepted, Refuse, Stop, Welcome
from protocol.wire.messages.from_device import DataRead, HeaderRead, Hello, Ready

ENDED = "the run has ended before this device could take part"
REPLACED = Stop(
    failure="another process has joined with this invitation, and replaces this one", bad_input=True
)
RESTARTED = Loss("its process was restarted", "restarted")


class Run(Protocol):
    """The run that new processes join, as its roster has it."""

    experiment: Experiment
    run_id: str
    members: Members
    notices: list[str]
    failure: str

    def is_ending(self) -> bool:
        """Say whether the run was stopped or is over."""

    def describe(self, device: int, incarnation: int) -> Welcome:
        """Return the message that gives a new device process its number and the settings of the run."""

    def can_return(self, device: int) -> bool:
        """Say whether a device was lost and may take part again as a new process."""

    def was_only_silent(self, member: Member) -> bool:
        """Say whether a lost device is taken back as soon as it is heard."""

    def lose(self, device: int, loss: Loss) -> list[OutgoingMessage]:
        """Mark a device as lost; return the messages that tell its neighbours not to wait for it."""


@dataclass
class Reception:
    """The processes that have said Hello, and do not take part yet."""

    run: Run
    numbers: DeviceNumbers
    data: DataAgreement
    waiting: dict[int, Ready] = field(default_factory=dict)
    """The `Ready` messages of late devices that wait for a neighbour from which to copy the model."""
    candidates: dict[int, Member] = field(default_factory=dict)
    _noticed: dict[int | None, str] = field(default_factory=dict)
    """The last refusal of each device, which its service may repeat for days."""

    def welcome(
        self, peer: bytes, hello: Hello, now_s: float, *, is_gathering: bool
    ) -> list[OutgoingMessage]:
        """Answer the Hello of a process; raises BadInput if torchrun has started too many or too few."""
        if hello.protocol != PROTOCOL_VERSION:
            reason = f"it uses protocol version {PROTOCOL_VERSION}, this device version {hello.protocol}"
            if self.data.spares_others:
                self._notice(hello.rank, f"device {hello.rank} has another release; install this one there")
            return [OutgoingMessage(peer, Refuse(reason=reason))]
        if is_gathering:
            self.numbers.check_world_size(hello)
        run = self.run
        messages = []
        hello = self.numbers.resolve(hello, now_s)
        member = self.numbers.restarted(hello, is_gathering=is_gathering)
        if member is not None and self.data.spares_others:
            messages += self.drop_candidate(member.device, REPLACED)
            if (member.active and member.state is not State.REFUSED) or run.was_only_silent(member):
                return [*messages, self._add_candidate(member, peer, hello, now_s)]
            if not member.done:
                messages.append(OutgoingMessage(member.peer, REPLACED))
        elif member is not None and member.pid != hello.pid:  # perhaps someone started the same device twice
            messages.append(OutgoingMessage(member.peer, Stop()))
        if member is not None and is_gathering:
            member.prepare()
            member.last_heard_s = now_s
            member.incarnation += 1
        elif len(run.members) == run.experiment.devices:
            if member is not None:
                messages += run.lose(member.device, RESTARTED)
            free = [m for m in run.members if m.lost and run.can_return(m.device)]
            member = self.numbers.replaced(hello, member, free, now_s)
            if member is None and run.is_ending():
                # A refusal is bad input, after which a service would not wait for `hearsay resume`.
                return [OutgoingMessage(peer, Stop(failure=ENDED)), *messages]
            if member is None:
                reason = f"run {run.run_id} already has its {run.experiment.devices} devices"
                return [OutgoingMessage(peer, Refuse(reason=reason)), *messages]
            member.load(now_s)
            member.incarnation += 1
        else:
            added = self.numbers.add(peer, hello, now_s)
            if isinstance(added, str):
                return [OutgoingMessage(peer, Refuse(reason=added))]
            member = added
        run.members.connect(member, peer, hello.pid, hello.host)
        member.has_sent_header = member.has_summarised = member.is_unreachable = False
        self.waiting.pop(member.device, None)
        return [*messages, OutgoingMessage(peer, run.describe(member.device, member.incarnation))]

    def _add_candidate(self, site: Member, peer: bytes, hello: Hello, now_s: float) -> OutgoingMessage:
        new = Member(site.device, peer, hello.pid, hello.host, now_s, state=State.CANDIDATE, lost=RESTARTED)
        new.incarnation = site.incarnation + 1
        self.candidates[new.device] = self.run.members.by_peer[peer] = new
        return OutgoingMessage(peer, self.run.describe(new.device, new.incarnation))

    def drop_candidate(self, device: int, stop: Stop) -> list[OutgoingMessage]:
        """Forget the candidate of a site, if it has one; return the message that stops it."""
        if (candidate := self.candidates.pop(device, None)) is None:
            return []
        del self.run.members.by_peer[candidate.peer]
        return [OutgoingMessage(candidate.peer, stop)]

    def promote(self, site: Member, now_s: float, *, is_gathering: bool) -> list[OutgoingMessage]:
        """Let its candidate replace the process of a site."""
        candidate = self.candidates.pop(site.device)
        messages = [OutgoingMessage(site.peer, REPLACED)]
        if is_gathering:
            site.prepare()
            site.has_summarised = False
        else:
            messages += self.run.lose(site.device, RESTARTED)
            site.load(now_s)
        site.incarnation = candidate.incarnation
        self.run.members.connect(site, candidate.peer, candidate.pid, candidate.host)
        return messages

    def answer(self, sender: Member, message: HeaderRead | DataRead) -> list[OutgoingMessage]:
        """Add a header or summary to the data agreement; return its answers and refusals. Raises BadInput."""
        answer: HeaderAccepted | DataAgreed | None
        if isinstance(message, HeaderRead):
            sender.has_sent_header = True
            devices = self.data.add_header(sender.device, message.header)
            answer = HeaderAccepted(encoding=self.data.schema)
        else:
            sender.has_summarised = not message.pieces_left
            devices = self.data.add(sender.device, message)
            answer = DataAgreed(encoding=self.data.agreed.encoding) if self.data.agreed else None
        members = self.run.members
        receivers = [sender if device == sender.device else members.of(device) for device in devices]
        messages = [OutgoingMessage(member.peer, answer) for member in receivers if answer]
        messages += [self.refuse(members.of(device), why) for device, why in self.data.refused.items()]
        self.data.refused.clear()
        return messages

    def refuse(self, member: Member, reason: str) -> OutgoingMessage:
        """Give up a process that has not begun its rounds; return the message that tells it why."""
        device = member.device
        stop = Stop(failure=reason, bad_input=True)
        if member.state is State.CANDIDATE:
            self._notice(device, f"a second process of device {device} is refused: {reason}")
            return self.drop_candidate(device, stop)[0]
        if member.state not in (State.REFUSED, State.DISMISSED):
            named = reason if f"device {device}" in reason else f"device {device}: {reason}"
            self._notice(device, f"{named}; the run continues, and device {device} can start again")
        self.data.withdraw(device)
        self.waiting.pop(device, None)
        if member.lost:
            member.dismiss()
        else:
            member.refuse()
            member.has_sent_header = member.has_summarised = False
        return OutgoingMessage(member.peer, stop)

    def _notice(self, device: int | None, line: str) -> None:
        own_status().note("last_error", line)
        if self._noticed.get(device) != line:
            self._noticed[device] = line
            self.run.notices.append(line)
