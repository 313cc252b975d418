"""The time before the first round: when a run can start, and with which devices."""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import islice

from coordinator.control.member import Member, OutgoingMessage, State
from coordinator.control.membership.handover import Handover
from coordinator.control.membership.reception import Reception, Run
from coordinator.control.start.data_agreement import DataAgreement, SiteRefused
from coordinator.control.start.reachability import Unreachable, find_address_changes
from coordinator.network.network import Network
from coordinator.results.folder.resume_point import ResumePoint
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.host.loss import Loss
from protocol.host.out_of_memory import sigkill_hint
from protocol.stored.earlier_run import MISSING_MODEL_REMEDY
from protocol.wire.messages.from_coordinator import ChangeAddress
from protocol.wire.messages.from_device import DataRead, Failed, FromDevice, HeaderRead, Ready
from protocol.wire.model_difference import model_difference


@dataclass
class Gathering:
    """Collects devices until enough are ready.

    A fault of one device raises BadInput or RunError, which ends the run; an invited site is only refused.
    """

    run: Run
    reception: Reception
    data: DataAgreement
    network: Network
    resumes_at: ResumePoint
    start: Callable[[list[Member], Handover, float], list[OutgoingMessage]]
    """Starts training with the given devices, and returns their `Start` messages."""

    def receive(self, member: Member, message: FromDevice, now_s: float) -> list[OutgoingMessage]:
        """Handle a message of a device; return the messages to send."""
        if isinstance(message, HeaderRead | DataRead | Ready):
            return self._prepare(member, message, now_s)
        member.last_heard_s = now_s
        if isinstance(message, Failed):
            if not (member.state is State.REFUSED or self.data.spares_others):
                raise (BadInput if message.bad_input else RunError)(message.reason)
            self.reception.refuse(member, message.reason)
        return []

    def lose(self, member: Member, loss: Loss) -> list[OutgoingMessage]:
        """Give up a device whose process is gone."""
        if not self.data.spares_others:
            raise RunError(f"device {member.device} was lost before the start: {loss}{sigkill_hint([loss])}")
        return [self.reception.refuse(member, loss.reason)]

    def _prepare(
        self, member: Member, message: HeaderRead | DataRead | Ready, now_s: float
    ) -> list[OutgoingMessage]:
        """Check the table header, data summary or `Ready` of a device, and start if enough are ready."""
        if member.state is State.CANDIDATE:  # any data may still become the run's
            site = self.run.members.of(member.device)
            messages = self.reception.promote(site, now_s, is_gathering=True)
            return messages + self._prepare(site, message, now_s)
        if member.state is State.REFUSED:  # sent before its refusal arrived
            return []
        if isinstance(message, HeaderRead) and not self.data.agreed:  # its errors are the experiment's
            return self.reception.answer(member, message)
        try:
            if isinstance(message, HeaderRead) and message.header.common_fingerprint:
                self.data.check(member.device, message.header.common_fingerprint)
            if not isinstance(message, Ready):
                return self.reception.answer(member, message)
            self.data.check(member.device, message.fingerprint)
        except BadInput as error:
            is_dispensable = isinstance(error, SiteRefused) and self.run.experiment.has_late_devices
            is_dispensable &= member.device >= self.run.experiment.aggregation.num_servers
            if not (is_dispensable or self.data.spares_others):
                raise
            return [self.reception.refuse(member, str(error))]
        member.accept(message)
        member.last_heard_s = now_s
        starters = find_starters(self.run.members, self.run.experiment)
        try:
            check_models(starters, latest=member)
            requests = request_addresses(starters) if starters else []
        except (ModelsDiffer, Unreachable) as error:
            if not self.data.spares_others:
                raise
            return self._refuse_all(error.devices, str(error))
        return requests or (self._try_start(starters, now_s) if starters else [])

    def _try_start(self, starters: list[Member], now_s: float) -> list[OutgoingMessage]:
        """Begin the rounds with the devices that are ready, unless none of them has the run's model."""
        experiment = self.run.experiment
        ready = {m.device: m.ready for m in starters if m.ready}
        handover = Handover.plan(experiment, self.network, self.resumes_at, ready)
        rounds = self.resumes_at.rounds
        earlier = f"model.start_from = {experiment.model.start_from}"
        if handover.stranded and not rounds and len(starters) == experiment.devices:
            why = f"{earlier}: has no model for it, and no neighbour can send one; {MISSING_MODEL_REMEDY}"
            if not self.data.spares_others:
                raise BadInput(f"device {min(handover.stranded)}: {why}")
            return self._refuse_all(sorted(handover.stranded), why)
        if handover.stranded and experiment.has_late_devices:
            if len(handover.stranded) == len(starters):
                wanted = f"round {rounds}" if rounds else earlier
                self.run.notices.append(f"waiting for a site with the model of {wanted}")
                return []
            for device in sorted(handover.stranded):  # they join once a neighbour takes part
                self.reception.waiting[device] = ready[device]
                self.run.members.of(device).prepare()
        return self.start([m for m in starters if m.ready], handover, now_s)

    def _refuse_all(self, devices: Sequence[int], reason: str) -> list[OutgoingMessage]:
        return [self.reception.refuse(self.run.members.of(device), reason) for device in devices]


class ModelsDiffer(RunError):
    """Some devices have built another model than most."""

    def __init__(self, devices: Sequence[int], difference: str) -> None:
        super().__init__(f"the devices built different models: device {devices[0]} has {difference}")
        self.devices = devices


def find_starters(members: Sequence[Member], experiment: Experiment) -> list[Member]:
    """Return the devices that are ready, or none if they are too few or lack a server."""
    may_lack = len(members) - experiment.start_devices
    lacking = (m for m in members if m.ready is None)
    if may_lack < 0 or next(islice(lacking, may_lack, None), None):
        return []
    starters = [m for m in members if m.ready is not None]
    return starters if experiment.can_start_with({m.device for m in starters}) else []


def check_models(starters: Sequence[Member], latest: Member) -> None:
    """Raise ModelsDiffer with the devices outside the majority; a tie goes against the latest device."""
    ready = {m.device: m.ready for m in starters if m.ready is not None}
    models = {device: one.schema_hash for device, one in ready.items()}
    votes = Counter(models.values())
    if len(votes) > 1:
        usual = max(votes, key=lambda model: (votes[model], model != models.get(latest.device)))
        odd = [device for device, model in models.items() if model != usual]
        example = next(device for device, model in models.items() if model == usual)
        raise ModelsDiffer(odd, model_difference(ready[odd[0]], ready[example], f"device {example}:"))


def request_addresses(starters: Sequence[Member]) -> list[OutgoingMessage]:
    """Ask each device whose address other hosts cannot reach for another one; it is then no longer ready."""
    ready = [m.ready for m in starters if m.ready is not None]
    detours = find_address_changes(ready, [m.device for m in starters])
    for place in detours:
        starters[place].prepare()
    return [OutgoingMessage(starters[at].peer, ChangeAddress(towards=host)) for at, host in detours.items()]
