"""The events of a run: one JSON line each in `events.jsonl`, in the order in which the coordinator saw them.

A device's `Report` is stored as it was sent (protocol/wire/messages/); the coordinator creates the others.
"""
# See docs/decisions/results.md#the-event-log

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Annotated, Literal, NamedTuple, TypeAlias

from pydantic import Field, NonNegativeInt, TypeAdapter, ValidationError

from coordinator.results.log.real_totals import CoordinatorBytes
from coordinator.results.log.totals import DeviceTotals
from protocol.host.loss import Cause
from protocol.stored.formats.events import current_event
from protocol.wire.messages.base import Message
from protocol.wire.messages.from_device import Done, EpochCount, Report, Score, Scored, Way
from protocol.wire.messages.validation import SiteVerdict
from protocol.wire.sources import Source


class Edge(Message):
    """One planned link of the graph; a pair of numbers has one for each of its devices."""

    devices: tuple[NonNegativeInt, NonNegativeInt]
    weight: float
    mean_snr_db: tuple[float | None, float | None]
    """SNR of the other device's signal, mean over the fading; None without one, from format 6 on."""
    mean_sinr_db: tuple[float | None, float | None] = Field(default_factory=lambda edge: edge["mean_snr_db"])
    """The same with the interference of devices in the same slot; missing in older logs."""
    packet_loss: tuple[float, float]
    """Expected share of the other device's packets that fail at one attempt."""


class Started(Message):
    """All devices were ready, or `runtime.start_devices` of them, and the first round began."""

    kind: Literal["started"] = "started"
    run_id: str
    num_parameters: int
    num_statistics: int = 0
    """Values of a frame that are treated apart, as running statistics; 0 if all are treated alike."""
    payload_bytes: int
    """Bytes of one frame of parameters, without its header."""
    pids: tuple[int, ...]
    """Process id of each device, on its own host."""
    devices_per_process: int | None = None
    """Devices in each process, of which the last may have fewer; None in logs before format 8."""
    has_fixed_placement: bool = False
    """Whether the user has set that number or a transport, which a resume keeps; false before 0.10."""
    addresses: tuple[str, ...] = ()
    """Address of each device for its neighbours."""
    num_samples: tuple[int, ...]
    """Training samples of each device; with `clients`, those of the mean client."""
    clients: NonNegativeInt = 0
    """The clients for which the devices stand in (`data.clients`); 0 if each is its own."""
    num_test: tuple[int, ...] = ()
    """Test samples of each device if they differ in number; they weight its metrics in means."""
    client_names: tuple[str, ...] = ()
    """The name of each device's group, if any; empty unless devices score test samples of their own."""
    absent: tuple[NonNegativeInt, ...] = ()
    """Devices that have not joined yet; they have the process id 0, no address and no samples."""
    data_notes: tuple[str, ...] = ()
    """What became of columns and labels."""
    warnings: tuple[str, ...] = ()
    attackers: dict[int, str] = Field(default_factory=dict)
    """Device -> the kind of its attack."""
    num_relays: NonNegativeInt = 0
    """The first devices, which have no data (`aggregation.relays`)."""
    radio: Literal["ideal", "digital", "analog"] = "digital"
    """Kind of radio."""
    clock: Literal["virtual", "paced", "wall"] = "virtual"
    """Simulated time: computed without waiting (virtual), waited for (paced) or not computed (wall)."""
    positions_m: tuple[tuple[float, float], ...]
    has_positions: bool = True
    """Whether `positions_m` have an effect on the run; true in logs before format 6."""
    edges: tuple[Edge, ...]
    graph_repair: str = ""
    """How the graph was connected, if the seed drew a disconnected one."""
    has_measured_links: bool = False
    """Whether losses are those of a trace; an SNR is then the one at which the radio would lose as much."""
    links_change: bool = False
    """Whether `edges` are only possible links, with mean weights; reports have those of each round."""
    score: Score = Score()
    """The metric of the task in tables and curves."""
    flops_per_sample: float = 0.0
    """Operations of a local step per sample; 0: not counted."""
    correction_step: float = 0.0
    """Step size of exact diffusion; 0 without it, and in logs of earlier releases."""
    uses_gpus: bool | None = None
    """Whether any model is on a GPU. Before format 10: whether the coordinator had assigned GPUs, or None."""
    processors: tuple[str, ...] = ()
    """Where the model of each device is: `cpu`, or its GPUs; empty in logs before format 10."""
    staleness_rounds: NonNegativeInt = 0
    """Largest age of a mixed frame; 0 in logs before format 5."""
    has_script: bool = False
    """Whether the devices are the user's scripts, which log any metrics and end the run by their loops."""
    has_stale_clients: bool = False
    """Whether a server sends its model to only some clients in a round; false in logs before release 0.7."""
    chooses_rounds: bool = False
    """Whether the devices choose the number of rounds, and end the run by leaving together."""
    at_sites: bool = False
    """Whether the devices are invited sites; false in logs before release 0.7."""
    is_restart: bool = False
    """Whether a resume has begun the run anew, since there was no checkpoint; false before release 0.12."""
    startup_wall_s: float
    """Host seconds from the start of the first process to this event."""


class Scheduled(Message):
    """A new schedule: how devices average from `round` on."""

    kind: Literal["scheduled"] = "scheduled"
    round: NonNegativeInt
    aggregation: Literal["tree", "ring", "gossip"]
    reason: str
    """Why this schedule was chosen, in one line."""
    parents: tuple[int, ...] = ()
    """Of a tree: the parent of each device, -1 for the root, -2 for devices that take no part."""
    order: tuple[NonNegativeInt, ...] = ()
    """Of a ring: its devices in order."""
    joules: float
    """Expected energy of one aggregation, over all devices: sending, receiving and idling."""
    tx_joules: float
    """Part of `joules` for sending."""
    idle_joules: float = 0.0
    """Part of `joules` for idling, from when a device is ready until it has finished."""
    air_s: float
    """Expected simulated seconds of one aggregation."""
    alternatives_j: dict[str, float]
    """Expected energy in joules along a tree, along a ring and by gossip, where links allow it."""
    snrs_db: dict[int, dict[int, float]] = Field(default_factory=dict)
    """For each receiver: SNR of each neighbour's signal, as reported before this epoch."""


class Resumed(Message):
    """An interrupted run continues. Events of rounds that are done again were removed."""

    kind: Literal["resumed"] = "resumed"
    round: NonNegativeInt
    """First round that is done again."""
    pids: tuple[int, ...]
    """Process id of each device, on its own host."""
    returned: tuple[NonNegativeInt, ...]
    """Devices that had been lost, and take part again."""
    faults_from: tuple[NonNegativeInt, ...]
    """First round of each device whose planned faults had not happened yet."""
    release: str = ""
    """The release of Hearsay that computes the following rounds; empty in older logs."""
    resets_corrections: bool = False
    """Whether corrections were reset, since the checkpoints may have seen a death or a missing frame."""
    absent: tuple[NonNegativeInt, ...] = ()
    """Devices without which the run continues, until they join."""
    processors: tuple[str, ...] = ()
    """Where the model of each device is from now on; empty in logs before format 10."""
    num_test: tuple[int, ...] = ()
    client_names: tuple[str, ...] = ()
    """As in `Started`, for a run that began before devices scored their own samples."""
    edges: tuple[Edge, ...] = ()
    """If more rounds have changed the links of a changing graph: they replace those of `Started`."""


class CoordinatorLost(Message):
    """The coordinator ended while the devices continued. Their reports of that time follow this event."""

    kind: Literal["coordinator_lost"] = "coordinator_lost"
    rounds: NonNegativeInt
    """Rounds that all devices had reported to it."""


class Consensus(Message):
    """Consensus distance after a round, estimated from sampled coordinates."""

    kind: Literal["consensus"] = "consensus"
    round: NonNegativeInt
    distance: float | None
    """Root mean square over devices of the L2 distance to the mean parameters; None without samples."""
    devices: int
    """Number of devices in the estimate."""


class MeanEvaluated(Message):
    """The metrics of the averaged model after a round; they may follow the reports of later rounds."""

    kind: Literal["mean_evaluated"] = "mean_evaluated"
    round: NonNegativeInt
    metrics: dict[str, float]
    devices: int
    """Number of devices in the mean."""


class SourceSpan(NamedTuple):
    """Consecutive rounds in which a device reported the same `Report.sources`."""

    start: int
    stop: int
    sources: tuple[Source, ...] | None


class Thinned(Message):
    """Totals of consecutive reports of a device, which were removed from the log (`log.keep_every`)."""

    kind: Literal["thinned"] = "thinned"
    device: NonNegativeInt
    totals: DeviceTotals
    sources: tuple[SourceSpan, ...] = ()
    """Empty in logs before format 5."""


class Transferred(Message):
    """Traffic of devices with the coordinator since the last such event; only with links between hosts."""

    kind: Literal["transferred"] = "transferred"
    devices: dict[NonNegativeInt, CoordinatorBytes]


class Died(Message):
    """A device was lost before it was done."""

    kind: Literal["died"] = "died"
    device: NonNegativeInt
    rounds: int
    """Rounds that it had reported."""
    reason: str
    cause: Cause = "other"
    """Kind of the reason."""
    wall_s: float
    """Host seconds since the start."""
    fault: NonNegativeInt | None = None
    """Index of the planned `kill` that was due; the device itself cannot report that."""
    is_undone: bool = False
    """Whether the run ends at once, and continues only from checkpoints that have not seen this loss."""


class Returned(Message):
    """A device that had died takes part again, as a new process."""

    kind: Literal["returned"] = "returned"
    device: NonNegativeInt
    incarnation: NonNegativeInt
    """Number of its earlier processes."""
    pid: int
    """Process id, on its own host."""
    wall_s: float
    """Host seconds since the start."""


class Joined(Message):
    """A device that was absent at the start, or at a resume, takes part."""

    kind: Literal["joined"] = "joined"
    device: NonNegativeInt
    incarnation: NonNegativeInt
    pid: int
    """Process id, on its own host."""
    address: str
    processor: str = ""
    """Where its model is; empty in logs before format 10."""
    num_samples: int
    num_test: int
    warnings: tuple[str, ...] = ()
    """What the schema of the run cannot encode of its data."""
    wall_s: float
    """Host seconds since the start."""


class DataChanged(Message):
    """A device continues with other data, under the schema of the run (`data.allow_new_rows`)."""

    kind: Literal["data_changed"] = "data_changed"
    device: NonNegativeInt
    rounds: int
    """Rounds that it had completed."""
    fingerprint: str
    """Hash of the new data."""
    num_samples: int
    num_test: int
    warnings: tuple[str, ...] = ()
    """What the schema of the run cannot encode of them."""
    wall_s: float
    """Host seconds since the start."""


class Left(Message):
    """A device left before the last round, since its budgets did not last for another one."""

    kind: Literal["left"] = "left"
    device: NonNegativeInt
    rounds: int
    """Rounds that it completed."""
    reason: str


class Finished(Message):
    """The loop of a device's script has ended; those of others may be longer."""

    kind: Literal["finished"] = "finished"
    device: NonNegativeInt
    rounds: int
    """Rounds that it completed."""
    epochs: EpochCount | None = None
    """Only if the script has exited before the end of `peer.epochs`; a resume then continues it."""


class Validated(Message):
    """A device has ended with its model of the best round."""

    kind: Literal["validated"] = "validated"
    device: NonNegativeInt
    best_round: NonNegativeInt
    verdict: SiteVerdict | None = None
    final_rounds: NonNegativeInt = 0
    """The number of rounds in which the model has also trained on held-out rows, after it was scored."""


class Warned(Message):
    """The warnings of a device after its last report."""

    kind: Literal["warned"] = "warned"
    device: NonNegativeInt
    warnings: tuple[str, ...]


class Ended(Message):
    """The run is over."""

    kind: Literal["ended"] = "ended"
    how: Literal["finished", "stopped", "failed"]
    rounds: tuple[int, ...]
    """Rounds that each device completed."""
    wall_s: float
    """Host seconds since the start."""
    large_payload_bytes: dict[Way, int] | None = None
    """Bytes of large payloads by their way, of the processes that reached their end; None if none told."""
    without_model: tuple[int, ...] = ()
    """Devices that could not write their final parameters to their site folders."""
    failure: str = ""
    """The error with which the run has failed; empty in merged site logs, and before format 11."""


def sum_by_way(of_devices: Iterable[Mapping[Way, int] | None]) -> dict[Way, int] | None:
    """Return `Ended.large_payload_bytes` for what the devices have told."""
    told = [Counter(one) for one in of_devices if one is not None]
    return dict(sum(told, Counter[Way]()).most_common()) if told else None


Event: TypeAlias = Annotated[
    Started
    | Scheduled
    | Resumed
    | CoordinatorLost
    | Report
    | Scored
    | Consensus
    | MeanEvaluated
    | Thinned
    | Transferred
    | Died
    | Returned
    | Joined
    | DataChanged
    | Left
    | Finished
    | Validated
    | Warned
    | Ended,
    Field(discriminator="kind"),
]
EVENT: TypeAdapter[Event] = TypeAdapter(Event)
_OBJECT = TypeAdapter(dict[str, object])


def parse_event(line: bytes) -> Event:
    """Parse a line that this or an earlier release has logged; raises ValidationError."""
    try:
        event = EVENT.validate_json(line)
    except ValidationError:
        return _parse_converted(line)
    # Conversion is slow, and among valid events only a death can need it.
    return _parse_converted(line) if isinstance(event, Died) else event


def _parse_converted(line: bytes) -> Event:
    return EVENT.validate_json(json.dumps(current_event(_OBJECT.validate_json(line))))


def closing_events(device: int, done: Done) -> list[Warned | Validated]:
    """Return what a device has found after its last report."""
    events: list[Warned | Validated] = []
    if done.warnings:
        events.append(Warned(device=device, warnings=done.warnings))
    if done.best_round is not None:
        events.append(
            Validated(
                device=device,
                best_round=done.best_round,
                verdict=done.verdict,
                final_rounds=done.final_rounds,
            )
        )
    return events
