"""The control messages that the coordinator sends to a device."""

from typing import Annotated, Literal, TypeAlias

from pydantic import (
    Field,
    NonNegativeInt,
    PositiveFloat,
    PositiveInt,
    TypeAdapter,
    ValidationError,
    ValidatorFunctionWrapHandler,
    WrapValidator,
)

from protocol.data.schema import Schema
from protocol.data.stored import StoredData
from protocol.errors import FrameError
from protocol.experiment.experiment import Experiment
from protocol.experiment.script_optimiser import ScriptOptimiser
from protocol.experiment.sections.radio import Modulation
from protocol.host.network.keys import Key
from protocol.radio.delivery import Delivery
from protocol.radio.modulation import ROBUST
from protocol.radio.packet_errors import PacketErrorTable
from protocol.radio.replay import Replay
from protocol.wire.messages.base import PROTOCOL_VERSION, Flops, Message, Working, describe_error
from protocol.wire.messages.from_device import StoredRounds
from protocol.wire.messages.mean_model import MeanModel, Receipt

GpuAssignment: TypeAlias = NonNegativeInt | Literal["seen"] | None
"""Placement of a device's model: number of a GPU, "seen" for one of the GPUs visible to the device, or None,
the CPU."""


_last_experiment: dict[str, Experiment] = {}
"""The experiment of the last Welcome, by the text of its table."""


def _validate_once(table: object, _validate: ValidatorFunctionWrapHandler) -> Experiment:
    """Validate an experiment, which takes milliseconds, only for the first of the devices that get it."""
    if isinstance(table, Experiment):
        return table
    text = repr(table)
    experiment = _last_experiment.get(text) or Experiment.restore(table)
    _last_experiment.clear()
    _last_experiment[text] = experiment
    return experiment


AcceptedExperiment: TypeAlias = Annotated[Experiment, WrapValidator(_validate_once)]
"""An experiment whose conflicts were checked when its run began, perhaps by an earlier release."""


class Welcome(Message):
    """Coordinator: accept a device, with its number and the experiment."""

    kind: Literal["welcome"] = "welcome"
    run_id: str
    correction_epoch: NonNegativeInt
    device: NonNegativeInt
    incarnation: NonNegativeInt
    experiment: AcceptedExperiment
    run_dir: str
    folder_id: str = ""
    """Identity of the run folder: on another host, `run_dir` may be missing or another folder."""
    gpu: GpuAssignment = None
    num_parameters: NonNegativeInt = 0
    """Length of x in the rounds so far; 0 before the first."""
    is_running: bool = False
    """Whether the other devices have begun their rounds."""
    data_before: StoredData | None = None
    """The data of a resumed or evaluated run; devices keep that encoding, whichever release made it."""
    start_schema: Schema | None = None
    """For a common table: the schema of `model.start_from`. In a dry run: any that is fixed already."""
    relay: str = ""
    """URL of the relay; without a host, it is on that of the coordinator. Empty if there is none."""
    statistics_apart: bool = True
    """False if the rounds so far have treated running statistics like parameters, as 0.3 always did."""
    written_paths: dict[str, str] = Field(default_factory=dict)
    """For an invited site: the paths that it tries first, by setting. The experiment has absolute ones."""


class Refuse(Message):
    """Coordinator: reject a device, with the reason."""

    kind: Literal["refuse"] = "refuse"
    reason: str
    protocol: int = PROTOCOL_VERSION
    """Release 0.4 takes this field for another protocol, and exits with 1, which does not stop its unit."""


class HeaderAccepted(Message):
    """Coordinator: the column names fit the experiment, so the device may send its statistics."""

    kind: Literal["header_accepted"] = "header_accepted"
    encoding: Schema | None = None
    """The schema, if it is fixed already. The device then sends no values of other columns."""


class DataAgreed(Message):
    """Coordinator: how all devices encode their own data."""

    kind: Literal["data_agreed"] = "data_agreed"
    encoding: Schema


class ChangeAddress(Message):
    """Coordinator: other hosts cannot reach the device; it must use its address on the route to `towards`."""

    kind: Literal["change_address"] = "change_address"
    towards: str


class Neighbour(Message):
    """One neighbour of a device: address, mixing weight, slot, position, and SNR in both directions."""

    device: NonNegativeInt
    incarnation: NonNegativeInt
    address: str
    public_key: Key | None = None
    relay_ticket: Annotated[str, Field(pattern="^[0-9a-f]{0,128}$")] = ""
    """Admits this device to the relay, for its link to this neighbour."""
    weight: float
    mean_snr_db: float
    """Mean Es/N0 of the neighbour's signal at this device; interference counts as noise."""
    mean_snr_there_db: float
    """Mean Es/N0 of this device's signal at the neighbour."""
    slot: NonNegativeInt
    """Colour of the neighbour."""
    turn: NonNegativeInt
    """Index of this device among the neighbour's neighbours, in ascending order."""
    position_m: tuple[float, float]
    delivery: Delivery | None = None
    """With a link trace or a file of losses: share of the neighbour's packets that arrive here."""
    delivery_there: Delivery | None = None
    """The same for this device's packets, if it simulates ACKs: in asynchronous gossip, or exact means."""
    interferers: tuple[tuple[int, float], ...] = ()
    """If interference follows the senders of a round: the other devices in the neighbour's slot, each with
    its interference-to-noise ratio here at full power."""
    interferers_there: tuple[tuple[int, float], ...] = ()
    """The same for this device's slot, at the neighbour."""
    update_weight: PositiveFloat = 1.0
    """For a server: as in the `Ready` of this client."""
    processor: str = ""
    """As in its `Ready`."""


class TreePosition(Message):
    """Position of a device in a tree: its parent and its children."""

    kind: Literal["tree"] = "tree"
    members: NonNegativeInt
    """Number of devices in the tree."""
    parent: NonNegativeInt | None
    """Parent; None for the root."""
    turn: NonNegativeInt
    """Index of this device among its parent's children, in order."""
    children: tuple[NonNegativeInt, ...]
    max_children: NonNegativeInt
    """Largest number of children of any device."""
    slowest: Modulation = ROBUST
    """With adaptive rates: slowest modulation of frames along the tree, which slots are planned for."""
    height: NonNegativeInt
    """Links on the longest path from this device down to a leaf; each level waits for the one below it."""
    spans_hosts: bool = False
    """Whether the devices of the tree are on several hosts. It decides how a small model is cut into chunks,
    so it is the same for all devices. Results do not depend on it."""


class RingPosition(Message):
    """Position of a device in a ring."""

    kind: Literal["ring"] = "ring"
    members: NonNegativeInt
    """Number of devices in the ring."""
    position: NonNegativeInt
    previous: NonNegativeInt
    next: NonNegativeInt
    slowest: Modulation = ROBUST
    """With adaptive rates: slowest modulation of frames along the ring, which slots are planned for."""


class Schedule(Message):
    """Coordinator: how to average from this round on, until the next schedule is due.

    The coordinator sends it when all living devices have sent their gains. All devices get the schedule of an
    epoch, or none does.
    """

    kind: Literal["schedule"] = "schedule"
    round: NonNegativeInt
    place: TreePosition | RingPosition | None
    """Position of the device in the tree or ring; None: gossip."""


class CostEstimate(Message):
    """Costs that a device expects before its first round."""

    local_steps: NonNegativeInt
    """Local steps of its first round."""
    mean_local_steps: float
    """Local steps of the first round: harmonic mean over all devices that train in it."""
    exchange_j: float
    """Expected energy of averaging per round, waiting included."""
    exchange_air_s: float
    """Expected duration of averaging per round, from the time when all devices are ready."""
    waiting_air_s: float
    """Expected wait for slower devices before that."""
    step_table: tuple[tuple[PositiveInt, PositiveFloat], ...] = ()
    """With a fitted rule: numbers of rounds, each with the harmonic mean of the steps that budgets allow."""


class Resume(Message):
    """Where a device continues: in a run that was interrupted, or after its own death."""

    rounds: NonNegativeInt
    """Rounds that it has done; all devices have, if the run was interrupted."""
    checkpoint: str
    """The device's newest checkpoint up to then, relative to the run folder; empty if it has none."""
    parameters: str = ""
    """Another device's checkpoint to take parameters from, for a device that was lost earlier; else empty."""
    faults_from: NonNegativeInt = 0
    """First round whose planned faults have not happened yet."""
    air_s: float = 0.0
    """Simulated time of the slowest device, at which a device continues that was lost earlier."""
    spent_j: float = 0.0
    """Energy that the device has used, if that is more than its checkpoint says [J]."""
    joins: bool = False
    """Whether a neighbour sends its parameters and its round, as it does amid a run."""
    donates_to: tuple[NonNegativeInt, ...] = ()
    """Neighbours to which this device sends its parameters before its first round."""
    anew: bool = False
    """Whether a device returns that was lost: all devices then begin anew with corrections and schedules."""
    is_restart: bool = False
    """Whether a device that joins had taken part before, and is not just late."""

    @property
    def is_exact(self) -> bool:
        """Whether the device continues as if it had not been interrupted."""
        return not (self.parameters or self.joins or self.anew)


class CheckpointEvery(Message):
    """Coordinator: write a checkpoint whenever the number of rounds done is a multiple of `rounds`."""

    kind: Literal["checkpoint_every"] = "checkpoint_every"
    rounds: PositiveInt


class Logged(Message):
    """Coordinator: the device's reports of the first `rounds` rounds are logged, so it forgets them."""

    kind: Literal["logged"] = "logged"
    rounds: NonNegativeInt


class FirstModel(Message):
    """How a script gets the model with which all devices begin; each passes it on to its neighbours."""

    is_source: bool
    """Whether the device keeps its own model."""
    frozen_hash: str | None
    """Hash of the frozen weights that all devices have; None: they differ, and travel with the model."""
    root: NonNegativeInt = 0
    """The device that broadcasts its model to all others, with the transports gloo and nccl."""
    stored: StoredRounds | None = None
    """The source's model, if it continues an interrupted run."""
    epoch: NonNegativeInt | None = None
    """The newest epoch that all devices have stored. They then start as in a new run, and load it later."""


class Start(Message):
    """Coordinator: all devices are ready, so the rounds begin; with this device's neighbours and slots."""

    kind: Literal["start"] = "start"
    neighbours: tuple[Neighbour, ...]
    slot: NonNegativeInt
    """Colour of this device; devices of one colour are at least three hops apart."""
    num_slots: NonNegativeInt
    """Number of colours of the graph."""
    max_degree: NonNegativeInt
    """Largest number of neighbours of any device."""
    slowest: Modulation = ROBUST
    """With adaptive rates: slowest modulation of gossip frames, which slots are planned for."""
    position_m: tuple[float, float]
    packet_errors: tuple[PacketErrorTable, ...] = ()
    schedule: Schedule | None = None
    """Schedule of the first rounds; None for gossip."""
    cost_estimate: CostEstimate
    correction_step: float = 0.5
    """Step size beta of exact diffusion."""
    flops_per_sample: Flops = 0.0
    """As device 0 has counted them."""
    rendezvous: str = ""
    """With gloo and nccl: address of device 0 where all devices connect; empty if torchrun provides one."""
    resume: Resume | None = None
    """None for a new run."""
    num_samples: tuple[NonNegativeInt, ...] = ()
    """With local epochs: training samples of each device, since the slowest sets the length of a round. A
    server gets them in any case, for the weights of the devices, and so do a policy and weighted scripts."""
    links_change: bool = False
    """Whether `neighbours` are only the possible ones; protocol/topology/ has those of a round."""
    edges: tuple[tuple[NonNegativeInt, NonNegativeInt], ...] = ()
    """All edges of a graph that changes only by sleep, or of a fixed one with random access."""
    ranked_edges: tuple[tuple[NonNegativeInt, NonNegativeInt], ...] = ()
    """For collective calls: the edges of a spanning tree, and then spare ones; the best links come first."""
    given_edges: tuple[tuple[NonNegativeInt, NonNegativeInt, float | None], ...] = ()
    """If links change: the edges of a user's fixed graph, if they have weights or directions."""
    slots: tuple[NonNegativeInt, ...] = ()
    """Colour of each device, if links change, or if a fitted grid has devices of unequal speed."""
    mean_snrs_db: tuple[tuple[NonNegativeInt, NonNegativeInt, float, float], ...] = ()
    """With a policy: the ends of every possible link, and the mean SNR of the signal of each at the other."""
    snr_matrix_db: tuple[tuple[float | None, ...], ...] = ()
    """With sensing by power or a custom channel: all of `radio.snr_file`; None where no signal arrives."""
    replay: Replay | None = None
    """Contacts or positions of all devices, if they come from a trace."""
    optimiser: ScriptOptimiser | None = None
    """With scripts: the optimiser by which all devices choose and scale their correction."""
    handover: FirstModel | None = None
    """None if the seed gives all devices the same first model."""


class DeviceDied(Message):
    """Coordinator: this incarnation of a neighbour is dead, and must not be awaited."""

    kind: Literal["device_died"] = "device_died"
    device: NonNegativeInt
    incarnation: NonNegativeInt


class NeighboursFinished(Message):
    """Coordinator: the neighbours for which a site that is cut off need not wait."""

    kind: Literal["neighbours_finished"] = "neighbours_finished"
    devices: tuple[NonNegativeInt, ...]


class DeviceReturned(Message):
    """Coordinator: a neighbour that had died takes part again, as a new process."""

    kind: Literal["device_returned"] = "device_returned"
    neighbour: Neighbour
    needs_parameters: bool
    """Whether this device must send it its parameters, at the start of its next round."""


class ResetCorrections(Message):
    """Coordinator: corrections begin anew, since a device has died, or frames were missing for a while.

    Their biases must sum to zero. So a link counts only in rounds in which both ends have the same epoch.
    """

    kind: Literal["reset_corrections"] = "reset_corrections"
    correction_epoch: PositiveInt


class Stop(Message):
    """Coordinator: the device must abandon its round, write its parameters and leave."""

    kind: Literal["stop"] = "stop"
    failure: str = ""
    """Reason if the run failed, in which case nothing is written; empty if a user stopped the run."""
    bad_input: bool = False
    """Whether the device is refused for its own data, while the run continues."""
    is_final: bool = False
    """Whether later runs will refuse it, too."""


class Bye(Message):
    """Coordinator: all devices have finished, so the device may close its sockets."""

    kind: Literal["bye"] = "bye"


News: TypeAlias = DeviceDied | DeviceReturned | ResetCorrections | Working
"""What a device must know of others."""
FromCoordinator: TypeAlias = Annotated[
    Welcome
    | Refuse
    | HeaderAccepted
    | DataAgreed
    | ChangeAddress
    | Start
    | Schedule
    | CheckpointEvery
    | Logged
    | DeviceDied
    | NeighboursFinished
    | DeviceReturned
    | ResetCorrections
    | Working
    | Receipt
    | MeanModel
    | Stop
    | Bye,
    Field(discriminator="kind"),
]
_FROM_COORDINATOR: TypeAdapter[FromCoordinator] = TypeAdapter(FromCoordinator)


def from_coordinator(data: bytes) -> FromCoordinator:
    """Parse a message of the coordinator; raises FrameError if it is invalid."""
    try:
        return _FROM_COORDINATOR.validate_json(data)
    except ValidationError as error:
        raise FrameError(describe_error(error)) from error
