"""When a run can start, and with which devices."""

from collections import Counter
from collections.abc import Sequence
from itertools import islice

from coordinator.control.member import Member, OutgoingMessage
from coordinator.control.start.reachability import find_address_changes
from protocol.errors import RunError
from protocol.experiment.experiment import Experiment
from protocol.wire.messages.from_coordinator import ChangeAddress
from protocol.wire.model_difference import model_difference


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
