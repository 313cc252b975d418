"""Who sends its model to a device that lacks the checkpoint of a resume, or the model of `model.start_from`.

If sites keep their files, the coordinator has none to give, so a neighbour sends its own before the rounds.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field

from coordinator.control.membership.returns import can_return
from coordinator.network.network import Network
from coordinator.results.folder.resume_point import ResumePoint
from protocol.experiment.experiment import Experiment
from protocol.host.storage.run_files import device_of_checkpoint
from protocol.wire.messages.from_coordinator import Resume
from protocol.wire.messages.from_device import Ready


@dataclass(frozen=True)
class Handover:
    """The donors of the devices that start or resume a run."""

    point: ResumePoint
    donors: dict[int, int] = field(default_factory=dict)
    """Device -> the neighbour that sends it parameters, perhaps after it has received them itself."""
    stranded: frozenset[int] = frozenset()
    """Devices that need parameters, and have no path to a starter that has them."""

    @classmethod
    def plan(
        cls, experiment: Experiment, network: Network, point: ResumePoint, starters: Mapping[int, Ready]
    ) -> "Handover":
        """Find the donors by a breadth-first search from the starters that have their parameters."""
        exchanges = can_return(experiment) and experiment.aggregation.is_peer_to_peer
        if not point.rounds:
            in_need = {device for device, ready in starters.items() if ready.needs_parameters}
            able = deque(d for d in starters if d not in in_need and exchanges)
        elif experiment.runtime.site_files == "local" and exchanges:
            in_need = {device for device in starters if point.devices[device].parameters}
            able = deque(d for d in starters if d not in in_need and point.devices[d].rounds == point.rounds)
        elif experiment.runtime.site_files == "local":  # a server with a damaged checkpoint needs a client
            files = {d: point.devices[d].parameters for d in range(experiment.aggregation.num_servers)}
            clients = {server: device_of_checkpoint(file) for server, file in files.items() if file}
            if all(client in starters for client in clients.values()):
                return cls(point, clients)
            return cls(point, stranded=frozenset(starters))
        else:
            return cls(point)
        donors = {}
        while able and in_need:
            donor = able.popleft()
            for device in sorted(in_need.intersection(network.graph.neighbors(donor))):
                donors[device] = donor
                in_need.remove(device)
                able.append(device)
        return cls(point, donors, frozenset(in_need))

    def resume_of(self, device: int) -> Resume | None:
        """Return where a device continues; None in a new run without donors."""
        resume = self.point.devices.get(device)
        if not self.donors:
            return resume
        resume = resume or Resume(rounds=0, checkpoint="")
        takers = tuple(taker for taker, donor in self.donors.items() if donor == device)
        return resume.model_copy(update={"joins": device in self.donors, "donates_to": takers})
