"""Decides whether and when the new process of a lost or late device enters a run that is under way."""

from collections.abc import Callable
from dataclasses import dataclass

from coordinator.control.member import Member, OutgoingMessage, State
from coordinator.control.membership.reception import ENDED, Reception, Run
from coordinator.control.membership.returns import Returns
from coordinator.control.start.data_agreement import DataAgreement
from protocol.errors import BadInput
from protocol.experiment.workers import worker_size
from protocol.wire.messages.base import Working
from protocol.wire.messages.from_coordinator import Stop
from protocol.wire.messages.from_device import DataRead, HeaderRead, Ready


@dataclass
class Readmission:
    """Admits processes after the start; wrong data or a wrong model end only the process that has them."""

    run: Run
    reception: Reception
    data: DataAgreement
    returns: Returns
    take_back: Callable[[Member, Ready, float], list[OutgoingMessage]]
    """Lets a device that is admitted begin its rounds."""

    def prepare(
        self, member: Member, message: HeaderRead | DataRead | Ready, now_s: float
    ) -> list[OutgoingMessage]:
        """Check the table header, data summary or `Ready` of a new device process; return the replies."""
        if not member.lost:  # it takes part already
            return []
        try:
            if isinstance(message, HeaderRead) and message.header.common_fingerprint:
                self.data.check(member.device, message.header.common_fingerprint)
            if not isinstance(message, Ready):
                return self.reception.answer(member, message)
            self.data.check(member.device, message.fingerprint)
        except BadInput as error:
            return [self.reception.refuse(member, str(error))]
        if self.data.spares_others and (failure := self.returns.find_other_model(member.device, message)):
            return [self.reception.refuse(member, failure)]
        messages = []
        if member.state is State.CANDIDATE:
            member = self.run.members.of(member.device)
            if member.done or self.run.failure:  # then the site cannot be lost, and so not be replaced
                return self.reception.drop_candidate(member.device, Stop(failure=ENDED))
            messages = self.reception.promote(member, now_s, is_gathering=False)
        return messages + self._admit(member, message, now_s) + self.admit_waiting(now_s)

    def _admit(self, member: Member, ready: Ready, now_s: float) -> list[OutgoingMessage]:
        """Readmit a lost device to a running run, or queue it until a neighbour can send it the model."""
        if not self.run.can_return(member.device):
            return [OutgoingMessage(member.peer, Stop(failure=ENDED))]
        in_worker = worker_size(self.run.experiment) > 1  # its neighbours may have died with it
        if (self.run.experiment.has_late_devices or in_worker) and not self.returns.has_donor(member):
            if self.reception.waiting.setdefault(member.device, ready) is ready and not in_worker:
                self.run.notices.append(
                    f"device {member.device} is waiting for one of its neighbours to join"
                )
            return []
        return self.take_back(member, ready, now_s)

    def admit_waiting(self, now_s: float) -> list[OutgoingMessage]:
        """Admit the waiting devices that have a donor by now; now and then, tell the others to wait on."""
        messages = []
        waiting = self.reception.waiting
        while able := [m for m in map(self.run.members.of, waiting) if self.returns.has_donor(m)]:
            for member in able:  # in a worker, each may be the donor of the next
                messages += self._admit(member, waiting.pop(member.device), now_s)
        for member in map(self.run.members.of, waiting):
            if now_s - member.last_heard_s > self.run.experiment.runtime.heartbeat_wall_s:
                member.last_heard_s = now_s
                messages.append(OutgoingMessage(member.peer, Working(round=0)))
        return messages
