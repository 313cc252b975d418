"""The Start message of a device without a coordinator; each device plans the whole network for itself."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from coordinator.control.member import Member
from coordinator.control.membership.late_joins import with_estimates
from coordinator.control.membership.returns import can_return
from coordinator.control.scheduler import AllReduceScheduler, on_networks
from coordinator.control.start.start_messages import StartMessages
from coordinator.network.error_table import read_error_table
from coordinator.network.network import Network, lay_out
from hearsay.standalone.mesh import Contact
from hearsay.standalone.neighbourhood import Beginning
from hearsay.standalone.past import Past
from node.radio.ldpc_tables import packet_error_tables
from protocol.errors import BadInput
from protocol.experiment.cycles import with_flops
from protocol.experiment.experiment import Experiment
from protocol.experiment.sized import with_sizes
from protocol.host.storage.run_files import checkpoint_file
from protocol.radio.packet_errors import PacketErrorTable
from protocol.wire.messages.from_coordinator import Neighbour, Resume, Start
from protocol.wire.messages.from_device import Ready


class Planned(NamedTuple):
    """The Start message, and the scheduler with the first schedule and its warnings."""

    start: Start
    scheduler: AllReduceScheduler


@dataclass(frozen=True)
class StartPlanner:
    """Plans the start of one device."""

    experiment: Experiment
    device: int
    network: Network
    packet_errors: tuple[PacketErrorTable, ...]

    @classmethod
    def of(cls, experiment: Experiment, device: int) -> "StartPlanner":
        """Lay out the network; raises BadInput."""
        radio = experiment.radio
        tables: tuple[PacketErrorTable, ...] = ()
        if radio.packet_errors != "formula" and (radio.kind == "digital" or radio.refresh):
            tables = (read_error_table(radio),) if radio.error_file else packet_error_tables(experiment)
        return cls(experiment, device, lay_out(experiment, tables), tables)

    def links(self, contacts: Mapping[int, Contact]) -> dict[int, Neighbour]:
        """Return the neighbours with their relay tickets, but without addresses."""
        members = self._members({})
        starts = StartMessages(self.experiment, self.network, self.packet_errors, members)
        return {
            link.device: link.model_copy(update={"relay_ticket": contacts[link.device].frame_ticket})
            for link in starts.links_of(members[self.device])
        }

    def _members(self, ready: Mapping[int, Ready]) -> list[Member]:
        return [Member(d, b"", 0, "", 0.0, ready=ready.get(d)) for d in range(self.experiment.devices)]

    def plan(self, beginning: Beginning, ready: Ready, past: Past) -> Planned:
        """Return the start; raises BadInput."""
        starters, devices = beginning.starters, range(self.experiment.devices)
        flops = next((starters[d].flops_per_sample for d in sorted(starters)), 0.0)
        sizes = with_estimates([starters[d].num_samples if d in starters else 0 for d in devices])
        experiment = with_sizes(with_flops(self.experiment, flops), sizes)
        scheduler = AllReduceScheduler(experiment, self.network, self.packet_errors, None)
        places = on_networks(scheduler.begin(ready), (one.network for one in starters.values()))
        all_ready = {
            device: ready.model_copy(
                update={
                    "optimiser": one.optimiser,
                    "frozen_hash": one.frozen_hash,
                    "stored": one.stored,
                    "num_samples": one.num_samples,
                }
            )
            for device, one in starters.items()
        }
        starts = StartMessages(
            experiment,
            self.network,
            self.packet_errors,
            self._members(all_ready),
            scheduler.cost_estimates,
            flops,
            num_samples=tuple(sizes),
        )
        place = None if beginning.joins else places.get(self.device)
        start = starts.of(self.device, place, self._resume(beginning, past))
        return Planned(start.model_copy(update={"neighbours": beginning.neighbours}), scheduler)

    def _resume(self, beginning: Beginning, past: Past) -> Resume | None:
        experiment, saved_rounds = self.experiment, past.saved_rounds
        if not (beginning.joins or beginning.rounds):
            return None
        if not can_return(experiment):
            raise BadInput(
                f"device {self.device} cannot join a run that is under way, since the others cannot "
                "continue without it; restart all devices, each with an empty folder"
            )
        checkpoint = str(checkpoint_file("", self.device, saved_rounds)) if saved_rounds else ""
        return Resume(
            rounds=saved_rounds,
            checkpoint=checkpoint,
            faults_from=experiment.rounds,  # no log tells which planned faults are past
            spent_j=past.spent_j,
            anew=experiment.aggregation.kind != "none",
            joins=beginning.joins,
            is_restart=past.num_processes > 0,
        )
