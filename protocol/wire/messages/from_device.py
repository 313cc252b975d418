"""The control messages that a device sends to the coordinator."""

from collections.abc import Sequence
from math import isfinite
from typing import Annotated, Literal, NamedTuple, TypeAlias

from pydantic import ConfigDict, Field, NonNegativeInt, TypeAdapter, ValidationError

from protocol.data.header import Header
from protocol.data.schema import DataSummary
from protocol.errors import FrameError
from protocol.experiment.base.method_specs import DeclaredMethod
from protocol.experiment.script_optimiser import ScriptOptimiser
from protocol.host.network.keys import Key
from protocol.host.notes import MAX_WARNING_CHARACTERS, MAX_WARNINGS
from protocol.wire.choice import Choice
from protocol.wire.class_counts import ClassReport
from protocol.wire.link_counts import LinkCounts
from protocol.wire.messages.base import PROTOCOL_VERSION, Flops, Message, Working, describe_error
from protocol.wire.messages.mean_model import MeanMetrics, ModelPiece
from protocol.wire.messages.validation import SiteVerdict
from protocol.wire.sent_sizes import SentSizes
from protocol.wire.sources import Source
from protocol.wire.traffic import LinkTraffic, Route

MAX_PART_BYTES = 16 * 2**20
"""A message of a device with a larger part ends its connection."""
DATA_READ = b'{"kind":"data_read",'
HEADER_READ = b'{"kind":"header_read",'
"""These two begin the only messages that may be so large."""
MAX_SUMMARY_PIECES = 128
MAX_TENSORS = 2048
MAX_TENSOR_CHARACTERS = 120
MAX_NAME_CHARACTERS = 200
SKETCH_SIZE = 256
"""Length of the sketch of a gradient."""
CONSENSUS_SAMPLE = 4096
"""Most parameters of a device from which the consensus distance is estimated after each round."""
CONSENSUS_SAMPLES = 2**22
"""Most parameters of all devices together: above 1,024 devices, each sends fewer."""
STOP_SCORING_WALL_S = 15.0
"""Most time in which a stopped device scores its model; Compose kills a container 20 s after its signal."""
IDENTICAL_STEPS = (
    "the first steps were identical on several devices, which seem to have the same batches and learn only "
    "what one would; train on hearsay.shard(dataset), or seed the sampler with hearsay.device_seed()"
)
"""The warning for an equal `Report.steps_hash`."""
Way: TypeAlias = Literal["shared_memory", "tcp_aes_gcm", "tcp_curve", "tcp_clear"]
"""How a large payload reached a neighbour: in place, in a stream, or in its frame with or without keys."""
Warnings: TypeAlias = Annotated[
    tuple[Annotated[str, Field(max_length=MAX_WARNING_CHARACTERS)], ...], Field(max_length=MAX_WARNINGS)
]
"""The warnings of a device since its previous report."""
ClientName: TypeAlias = Annotated[str, Field(max_length=MAX_NAME_CHARACTERS)]
"""The name of a client's group; empty if it has none, or several."""


class Hello(Message):
    """Device: request to join the run."""

    kind: Literal["hello"] = "hello"
    protocol: int = PROTOCOL_VERSION
    pid: int
    host: str
    rank: NonNegativeInt | None = None
    """Rank of the process, if torchrun started it; the device asks for this device number."""
    world_size: NonNegativeInt | None = None
    """Number of processes that torchrun started."""
    worker: NonNegativeInt | None = None
    """Number of the worker that the process asks to be, in place of a device number."""


class HeaderRead(Message):
    """Device: the column names of its own table. It sends no value until they are accepted."""

    model_config = ConfigDict(extra="ignore")  # as in DataRead

    kind: Literal["header_read"] = "header_read"
    header: Header


class DataRead(Message):
    """Device: counts and sums of its own data, or, from device 0, of the common data."""

    # It may have megabytes. An error for each unknown key or faulty item would take 1,000 times as much.
    model_config = ConfigDict(extra="ignore")

    kind: Literal["data_read"] = "data_read"
    summary: DataSummary
    pieces_left: Annotated[int, Field(ge=0, lt=MAX_SUMMARY_PIECES)] = 0
    """Messages that follow with further columns of a wide table."""


class Score(Message):
    """The metric of a task that tables and curves show."""

    name: str = "accuracy"
    higher_is_better: bool = True

    def worst(self, values: Sequence[float]) -> float:
        """Return the worst of some values."""
        return min(values) if self.higher_is_better else max(values)


class StoredEpoch(Message):
    """The end of an epoch of `peer.epochs`, from which a script can continue exactly."""

    rounds: Annotated[int, Field(ge=0, lt=2**31)]
    first_report: Annotated[int, Field(ge=0, lt=2**31)]
    """The first round that the script then reports again."""


class EpochCount(Message):
    """How far a loop over `peer.epochs` had come when its script exited."""

    done: NonNegativeInt
    total: NonNegativeInt


class StoredRounds(Message):
    """The model that an earlier process of a script has stored in the same run."""

    rounds: Annotated[int, Field(ge=0, lt=2**31)]
    air_s: Annotated[float, Field(ge=0, allow_inf_nan=False)]
    has_own_checkpoints: bool
    """Whether the script has saved the state of its peer; it then chooses the round by loading that."""
    is_loaded: bool = False
    """Whether the script has joined with weights from a checkpoint of its own, which replace that model."""
    epochs: dict[NonNegativeInt, StoredEpoch] = Field(default_factory=dict)
    has_finished: bool = False
    """Whether the script has finished, and has kept its epochs only for others."""


class Ready(Message):
    """Device: data, model and sockets are ready; neighbours can connect to `address`."""

    kind: Literal["ready"] = "ready"
    address: str
    host: str = ""
    """Host name or address in `address`; empty if all devices share a process."""
    public_key: Key | None = None
    """Key that the device proves to its neighbours; None: frames are neither encrypted nor authenticated."""
    network: str = ""
    """Network namespace; devices in the same namespace reach each other by loopback addresses."""
    schema_hash: str
    processor: Annotated[str, Field(pattern="^[ -~]{0,2000}$")] = ""
    """Where the model is: `cpu`, or its GPUs, each as in `cuda:0 (NVIDIA L4, GPU-5e1c07aa)`."""
    num_parameters: int
    unshared_bytes: NonNegativeInt = 0
    """Local and frozen tensors, which the device's files may contain besides x."""
    num_exchanged: int
    """Parameters in a frame."""
    num_statistics: NonNegativeInt = 0
    """The last of them that are treated apart, as running statistics."""
    method: DeclaredMethod | None = None
    """None unless the method is a custom one."""
    payload_bytes: int
    num_samples: int
    num_clients: NonNegativeInt = 0
    """The number of `data.clients`, which for `all` only the data tell."""
    update_weight: Annotated[float, Field(gt=0, allow_inf_nan=False)] = 1.0
    """The factor by which the built-in trainer scales its updates, for `training.device_weights`."""
    num_test: NonNegativeInt = 0
    has_own_test: bool = False
    client_name: ClientName = ""
    fingerprint: str = ""
    """Hash of the data that the device has read."""
    score: Score
    flops_per_sample: Flops = 0.0
    """Of device 0: operations of a local step per sample; 0: not counted."""
    warnings: tuple[str, ...] = ()
    """Repeated draws of the data, and of device 0, results of custom components that the run does not use."""
    needs_parameters: bool = False
    """Whether the device has no model of `model.start_from`, and must get that of a neighbour."""
    stored: StoredRounds | None = None
    optimiser: ScriptOptimiser | None = None
    """None unless the device is a user's script."""
    frozen_hash: str = ""
    """Of a script: hash of its frozen weights, which `schema_hash` then leaves out."""
    tensors: Annotated[
        tuple[Annotated[str, Field(max_length=MAX_TENSOR_CHARACTERS)], ...], Field(max_length=MAX_TENSORS)
    ] = ()
    """Of a script: name and shape of its first shared tensors, by which a difference can be named."""


class Averaged(Message):
    """Result of averaging along a tree or a ring in one round."""

    kind: Literal["tree", "ring"]
    broken: bool
    """A device that it needed was lost, so the device continued with gossip."""
    blocks: NonNegativeInt
    """Number of packets of all parameters."""
    blocks_kept: NonNegativeInt
    """Packets for which no mean arrived, so that the device kept its own numbers."""
    contributors_min: NonNegativeInt
    """Smallest number of devices in the mean of a packet; 0 if a mean is missing."""
    contributors_mean: float
    """Number of devices in the mean of a packet, averaged over the packets that arrived."""


class LinkReport(Message, LinkCounts):
    """Traffic between a device and one neighbour in one round."""

    attempts: int
    """Transmissions of parameters received from the neighbour."""
    tx_air_s: float
    """Airtime of frames to the neighbour, acknowledgements included; that of a broadcast is divided."""
    rx_air_s: float
    """Airtime of frames received from the neighbour."""
    tx_j: float
    rx_j: float
    missing: Literal["", "air", "wall", "dead"] = ""
    """Why nothing was mixed. `air`: late by the simulated clock. `wall`: silent on the host's clock, or
    already in a later round. `dead`: the neighbour is dead."""
    stale_rounds: NonNegativeInt = 0
    """Age in rounds of the frame that was mixed (`aggregation.staleness_rounds`)."""
    sinr_sum: float = 0.0
    """Sum of the linear SINRs with which digital transmissions of the neighbour arrived."""
    num_sinrs: NonNegativeInt = 0
    """Their number; 0 on a link that is free or has no SINR, and in logs before format 9."""


class RoundCost(Message):
    """Simulated clock of a device, and its costs of a round apart from its links (see `LinkReport`)."""

    air_s: float
    """Simulated seconds from the start to the end of this round."""
    compute_air_s: float
    """Simulated seconds of computing."""
    slot_wait_air_s: float
    """Simulated seconds in which the device was ready to send and waited for its slot."""
    compute_j: float
    idle_j: float
    """Energy at idle power, which is drawn all the time; computing, sending and receiving are added to it."""
    side_information_j: float = 0.0
    """The part of its links' energy that went to the norms of analog frames."""
    extra_air_s: float = 0.0
    extra_j: float = 0.0
    """The simulated seconds and the energy that a policy has added."""
    tx_bytes: NonNegativeInt | None = None
    """Bytes of the packets that it has transmitted; None with an analog radio, and before format 9."""


class Stages(Message):
    """Host seconds of each stage of one round, in the order of the stages."""

    train: float
    encode: float
    send: float
    wait: float
    air: float
    decode: float
    mix: float
    pace: float
    checkpoint: float = 0.0


class Calibration(Message):
    """Measurements of a device on its model at the start of a round, before training."""

    loss: float
    """Mean over both minibatches."""
    difference_norm_sq: float
    """Squared norm ||g - g'||^2 for two independent minibatches."""
    sketch: Annotated[tuple[float, ...], Field(min_length=SKETCH_SIZE, max_length=SKETCH_SIZE)]
    """Sketch of their mean (g + g') / 2: linear, the same for all devices, and norm-preserving on average."""
    secant: float | None
    """Secant ||gradient change|| / ||movement|| on one minibatch, along its own step; None if the step is
    zero."""


class Charge(NamedTuple):
    """The battery of a device after a round; the fields are columns of `Run.rounds`."""

    battery_joules: float
    """Its charge, with the harvest of this round."""
    harvested_joules: float
    """That harvest, including any that a full battery could not store."""


class Evaluation(Message):
    """The fields of a report that an evaluation fills."""

    metrics: dict[str, float] = Field(default_factory=dict)
    classes: ClassReport | None = None


class Report(Message):
    """Device: a round is done. A binary consensus sample follows, float32 little-endian."""

    kind: Literal["report"] = "report"
    run_id: str
    device: NonNegativeInt
    round: NonNegativeInt
    loss: float | None
    """Mean training loss of the local steps; None without local steps, as while the device catches up with
    others."""
    local_steps: NonNegativeInt | None
    """Local steps that the device took; None only in logs of format 1 that do not tell."""
    counted_cycles: float = 0.0
    """The processor cycles that a script has counted for these steps; 0 in logs before format 12."""
    client: NonNegativeInt | None = None
    """With `data.clients`: the client for which the device stood in, counted from 0."""
    metrics: dict[str, float] = Field(default_factory=dict)
    """Metrics of the task on the test set; empty if the round was not evaluated."""
    classes: ClassReport | None = None
    """None unless a classification was evaluated."""
    if_continued: Evaluation | None = None
    """In a device's last round: what a longer run would report in place of the final scores."""
    bytes_sent: int
    links: dict[int, LinkReport]
    dropped: dict[str, int]
    """Frames that were rejected on receipt in this round, as `sender: reason` -> count."""
    cost: RoundCost
    averaged: Averaged | None = None
    """None in rounds in which the device only gossiped."""
    sources: tuple[Source, ...] | None = None
    """Its own training, and the senders of the values that it used; None in logs before format 5."""
    mixing_has_effect: bool = False
    """Whether mixing has changed its model in this round or an earlier one."""
    finite: bool = True
    """Whether all parameters were finite, after training and after mixing."""
    values_out_of_range: NonNegativeInt = 0
    """Finite values in the frames of this round that the codec could not represent (out_of_range.py)."""
    calibration: Calibration | None = None
    """Only in calibration rounds (`training.calibration_rounds`)."""
    deadlines_missed: int = 0
    """With a paced clock: deadlines of this round that the host missed."""
    wall_s: float
    """Host seconds of this round, without evaluation."""
    stages_wall_s: Stages
    evaluation_wall_s: float = 0.0
    """Host seconds in which the built-in trainer evaluated; 0 in logs before release 0.7."""
    traffic: dict[int, LinkTraffic] = Field(default_factory=dict)
    """Real traffic with each neighbour on another host since the previous report."""
    round_trips_wall_s: dict[int, float] = Field(default_factory=dict)
    """Host seconds of a round trip to each neighbour on another host, as the kernel measures it."""
    faults: tuple[NonNegativeInt, ...] = ()
    """Planned faults that this device carried out in this round, by their index in the experiment."""
    choice: Choice | None = None
    """What the policy decided for this device; None without a policy."""
    policy_values: dict[int, dict[str, float]] = Field(default_factory=dict)
    """The values that the policy added to its decision, by device; a server reports those of all."""
    analog_values: dict[str, float] = Field(default_factory=dict)
    """The aggregation error of its analog sums (analog_values.py), and what its transceiver has logged."""
    channel_values: dict[str, float] = Field(default_factory=dict)
    """What a channel function has logged; it is the same on all devices that call it."""
    method_values: dict[str, float] = Field(default_factory=dict)
    """What its custom method has logged."""
    sent_sizes: SentSizes | None = None
    """Only with free side information, or with messages of variable length."""
    charge: Charge | None = None
    """None without a battery that recharges."""
    warnings: Warnings = ()
    steps_hash: str = ""
    """Of a script, in the first round whose steps changed its parameters: a hash of the result."""
    scored_after: dict[str, int] = Field(default_factory=dict)
    """Of a script's last round: metrics that are not of the saved model, and the step of their last value."""

    @property
    def is_out_of_step(self) -> bool:
        """Whether the host did not deliver a frame of a living neighbour."""
        return any(link.missing == "wall" for link in self.links.values())

    @property
    def diverged(self) -> bool:
        """Whether training diverged: a parameter or a loss is not finite."""
        losses = (self.loss, self.metrics.get("test_loss"))
        return not self.finite or not all(isfinite(loss) for loss in losses if loss is not None)


class ClientScore(Message):
    """The final metrics of a client on its own test samples; empty if it has none."""

    client: NonNegativeInt
    """Its number among `data.clients`, or else that of its device."""
    name: ClientName
    device: NonNegativeInt | None
    num_samples: NonNegativeInt
    num_test: NonNegativeInt
    metrics: dict[str, float]


class Scored(Evaluation):
    """Device: final scores that are in no report. It has its own if it has ended without notice."""

    kind: Literal["scored"] = "scored"
    device: NonNegativeInt
    clients: tuple[ClientScore, ...] = ()
    """The scores of a server's model for some of its clients."""
    pooled: dict[str, float] = Field(default_factory=dict)
    """The metrics of a common model on the test samples of all devices together."""
    after_stop: bool = False
    """Whether the metrics are those of the model that a stopped device has saved, and so of no round."""


class Routes(Message):
    """Device: the route to each neighbour on another host before the first round; None: it has found none."""

    kind: Literal["routes"] = "routes"
    routes: dict[int, Route | None]


class Gains(Message):
    """Device: request for a schedule from this round on, with the SNR of all neighbours."""

    kind: Literal["gains"] = "gains"
    round: NonNegativeInt
    snr_db: dict[int, float]
    """Es/N0 of each neighbour's signal in the previous round, fading included."""


class Waiting(Message):
    """Device: the answer to Working, since a long wait is no silence either."""

    kind: Literal["waiting"] = "waiting"
    is_cut_off: bool = False
    """Whether a site sends this unasked, while it waits for lost neighbours."""
    given_up: tuple[NonNegativeInt, ...] | None = None
    """Sent unasked after a timeout: the neighbours that the device goes on without; empty for a schedule."""
    is_scoring: bool = False
    """Sent unasked by a stopped device, which scores its model for up to `STOP_SCORING_WALL_S`."""


class Rejoin(Message):
    """Device: it takes part in the run of a coordinator that was away, and that may be a new one.

    Reports that the coordinator may lack are in the run folder then.
    """

    kind: Literal["rejoin"] = "rejoin"
    run_id: str
    device: NonNegativeInt
    incarnation: NonNegativeInt
    pid: int
    host: str
    ready: Ready
    scheduled_until: NonNegativeInt = 0
    """First round for which the device may still ask for a schedule."""
    checkpoint_every: NonNegativeInt = 0
    """Rounds between two checkpoints; 0: none yet."""
    correction_epoch: NonNegativeInt = 0


class Done(Message):
    """Device: it has finished or was stopped, and its parameters are on disk."""

    kind: Literal["done"] = "done"
    run_id: str
    device: NonNegativeInt
    rounds: int
    parameters: str
    why_early: str = ""
    """Reason for leaving before the last round: its budgets are spent, or validation has stopped the run."""
    best_round: NonNegativeInt | None = None
    """With validation: the round, counted from 1, whose model the device has kept."""
    verdict: SiteVerdict | None = None
    final_rounds: NonNegativeInt = 0
    """The number of rounds in which the model has also trained on held-out rows, after it was scored."""
    was_stopped: bool = False
    """Whether it was stopped, which the rounds of a script do not show."""
    epochs: EpochCount | None = None
    """Of a script that has exited before the end of its loop, and can be continued."""
    warnings: Warnings = ()
    lacks_model: bool = False
    """Whether the parameters could not be written to the device's site folder."""
    alone_after: NonNegativeInt | None = None
    """Of a site without an exchange near the end: the rounds up to its last one."""
    thawed: str = ""
    """Only in site logs of earlier releases; it is a warning now."""
    large_payload_bytes: dict[Way, NonNegativeInt] | None = None
    """Bytes of the large payloads that this process has sent, by their way; None unless it uses `zmq`."""


class Failed(Message):
    """Device: it cannot continue, with the reason."""

    kind: Literal["failed"] = "failed"
    reason: str
    bad_input: bool = False
    """Whether the cause is the user's input, not the run."""
    is_exception: bool = False
    """Whether code raised an exception, rather than Hearsay refusing something."""
    missed: tuple[NonNegativeInt, ...] = ()
    """Devices that are silent or lost, without which it cannot continue; they may have waited for others."""
    was_stopped: bool = False
    """Whether it only repeats the failure for which the coordinator has stopped it."""
    is_policy_refusal: bool = False
    """Whether the reason only names a rule of the site's policy."""


FromDevice: TypeAlias = Annotated[
    Hello
    | HeaderRead
    | DataRead
    | Ready
    | Rejoin
    | Routes
    | Report
    | Scored
    | Gains
    | Working
    | Waiting
    | ModelPiece
    | MeanMetrics
    | Done
    | Failed,
    Field(discriminator="kind"),
]
_FROM_DEVICE: TypeAdapter[FromDevice] = TypeAdapter(FromDevice)


def consensus_sample_size(num_devices: int, num_values: int) -> int:
    """Return how many of its num_values parameters a device sends with each report."""
    return min(num_values, CONSENSUS_SAMPLE, CONSENSUS_SAMPLES // num_devices)


def from_device(data: bytes) -> FromDevice:
    """Parse a message of a device; raises FrameError if it is invalid."""
    try:
        if data.startswith(DATA_READ):  # whatever a second `kind` in it says
            return DataRead.model_validate_json(data)
        if data.startswith(HEADER_READ):
            return HeaderRead.model_validate_json(data)
        return _FROM_DEVICE.validate_json(data)
    except ValidationError as error:
        raise FrameError(describe_error(error)) from error
