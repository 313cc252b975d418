"""The fields of `summary.json`."""

from typing import Literal, Self

from pydantic import BaseModel, ConfigDict

from coordinator.results.history.real_traffic import RealTraffic
from coordinator.results.summary.choices import Choices
from coordinator.results.summary.policy import PolicySummary
from coordinator.results.summary.reach import Reach
from coordinator.results.summary.waiting import Stragglers, Waiting
from protocol.wire.link_counts import LinkCounts
from protocol.wire.messages.from_device import EpochCount, Score, Way
from protocol.wire.messages.validation import Candidate, SiteVerdict


class SimulatedCosts(BaseModel):
    """Simulated time and energy: what the run would take on real devices. Part of its summary."""

    model_config = ConfigDict(
        frozen=True, extra="forbid", use_attribute_docstrings=True, ser_json_inf_nan="strings"
    )

    clock: Literal["virtual", "paced", "wall"]
    """Simulated time: computed without waiting (virtual), waited for (paced) or not computed (wall)."""
    deadlines_missed: int
    """With a paced clock: deadlines that the host missed."""
    air_s: float | None
    """Simulated seconds of the run, by the slowest surviving device's clock; None with the wall clock."""
    compute_air_s: float | None
    """Simulated seconds of computing, mean over devices."""
    tx_air_s: float | None
    """Simulated seconds of sending, sum over devices; a broadcast counts once."""
    slot_wait_air_s: float | None
    """Simulated seconds of waiting for the slot while ready to send, mean over devices."""
    joules: float | None
    """Simulated energy of all devices, with that of lost devices; None with the wall clock."""
    joules_compute: float | None
    """Part of `joules` for computing."""
    joules_tx: float | None
    """Part of `joules` for sending."""
    joules_rx: float | None
    """Part of `joules` for receiving."""
    joules_idle: float | None
    """Part of `joules` for idling."""
    joules_extra: float | None = None
    """Part of `joules` that a policy has added (`Decision.extra_j`); None before release 0.9."""
    extra_air_s: float | None = None
    """Simulated seconds that it has added (`Decision.extra_s`), mean over devices."""
    joules_per_device: tuple[float, ...]
    """Energy of each device in joules; empty with the wall clock."""
    joules_per_link: dict[str, float]
    """Energy in joules for sending and receiving at both ends of each link, by "a-b"."""


class SummaryFields(LinkCounts, SimulatedCosts):
    """The results of a run; units are in the names."""

    run_id: str
    """Name of the run, with its start time."""
    run_dir: str
    """Folder of the run."""
    how: Literal["finished", "stopped", "failed"]
    """Whether the run completed all rounds, was stopped by the user, or failed."""
    valid: bool
    """Whether the results are valid."""
    invalid_reason: str
    """Why the results are not valid; empty for a valid run."""
    warnings: tuple[str, ...] = ()
    """What may be wrong with data or settings, though the run is valid."""
    accidents: tuple[str, ...] = ()
    """Unplanned losses of devices that may have changed the results; `warnings` has these lines, too."""
    graph_repair: str = ""
    """How the graph was connected, if the seed drew a disconnected one; `warnings` has this line, too."""
    reach: Reach | None = None
    """How far the training of the devices has spread; None (unknown) for rounds of releases up to 0.4."""
    choices: Choices = {}
    """Key -> the value that the run has chosen for a setting such as `aggregation.correction = "auto"`."""
    transport: str
    """Transport of the frames; over `memory`, devices take turns in one process."""
    radio: Literal["ideal", "digital", "analog"] | None = None
    """Kind of radio; None in summaries of releases up to 0.5."""
    devices: int
    """Number of devices at the start."""
    clients: int = 0
    """Number of clients for which the devices stood in (`data.clients`); 0 if each was its own."""
    base_stations: int = 0
    """Number of devices among them without data: servers (`aggregation.server_trains = false`) or relays."""
    devices_lost: tuple[int, ...]
    """Devices that were lost during the run."""
    devices_left: tuple[int, ...] = ()
    """Devices that left early, since their budgets did not last for all rounds."""
    devices_absent: tuple[int, ...] = ()
    """Devices that did not join (`runtime.start_devices`); in a resumed run, since its last resume."""
    devices_without_model: tuple[int, ...] = ()
    """Devices that could not write their final model; a resume gives it to them."""
    devices_diverged: dict[int, int] = {}
    """Device -> the first round in which its parameters or losses were not finite."""
    attackers: dict[int, str] = {}
    """Device -> the kind of its attack. Scores, losses and the consensus distance leave these devices out."""
    faults_met: tuple[int, ...] = ()
    """For each planned fault: number of devices that it happened to."""
    rounds: int
    """Rounds that every surviving device completed, without devices that left early."""
    rounds_of_scripts: tuple[int, ...] = ()
    """With `training.loop = "script"`: rounds of each device, whose loops may differ in length."""
    epochs: EpochCount | None = None
    """If a script has exited in its loop over `peer.epochs`, which a resume continues."""
    num_parameters: int
    """Number of parameters of the model."""
    score: Score = Score()
    """The metric of the task that tables and curves show."""
    score_mean: float | None
    """Score at the last evaluation, mean over the surviving devices. If test samples belong to clients, it is
    the mean over all clients, weighted by these samples."""
    score_worst: float | None
    """Score of the worst of them; None if the run was stopped while devices scored only parts."""
    score_p10: float | None = None
    """Tenth percentile of their scores, counted from the worst; None before release 0.11."""
    scored_model: str = ""
    """The model that scripts have logged the score for, if it is not the saved one."""
    metrics_mean: dict[str, float] = {}
    """All metrics of the task, mean over the surviving devices, at the last evaluation. With a test set on
    each device, `balanced_accuracy` and `macro_f1` are those of the pooled predictions. So are all metrics
    of a common model on common data."""
    majority_accuracy: float | None = None
    """Of a classification: accuracy of always predicting the most frequent class of the test samples."""
    roc_auc_mean: float | None = None
    """With two classes: ROC AUC, mean over the surviving devices whose test set has both."""
    roc_auc_per_device: tuple[float | None, ...] = ()
    """ROC AUC of each device on its test set, or None where it is undefined; empty if no device has one."""
    metrics_per_device: tuple[dict[str, float], ...] = ()
    """With `rounds = 0`: the metrics of each device on its test set; empty for one that reported none."""
    num_test_per_device: tuple[int, ...] = ()
    """With `rounds = 0`: the test samples of each device."""
    has_local_tests: bool = False
    """Whether each client is tested only on samples of its own."""
    best_round: int | None = None
    """With validation: the round of the final models, counted from 1; of isolated devices, the latest."""
    final_rounds: int = 0
    """With `validation.final_rounds`: the rounds on all rows that have followed these scores and costs."""
    verdicts: dict[int, SiteVerdict] = {}
    """With `validation.verdict`: whether joining has helped, for each device that has reported it."""
    models_in_use: dict[int, Candidate] = {}
    """The model that `hearsay predict` uses at each device of `verdicts`."""
    metrics_in_use: dict[str, float] = {}
    """The test scores of these models, as means weighted by test rows. `score_mean` and `metrics_mean` are
    those of the common model."""
    mean_model_score: float | None = None
    """With `training.evaluate = "mean"`: score of the averaged model at the last evaluation."""
    mean_model_metrics: dict[str, float] = {}
    """With `training.evaluate = "mean"`: all metrics of the averaged model at the last evaluation."""
    accuracy_mean: float | None
    """`score_mean` of a task whose score is accuracy."""
    accuracy_min: float | None
    """`score_worst` of a task whose score is accuracy."""
    first_loss_mean: float | None = None
    """For scripts, the first training loss of each device, as a mean over the devices."""
    loss_mean: float | None
    """Training loss of the last round, mean over the surviving devices."""
    consensus_distance: float | None
    """Exact L2 distance of the final parameters from their mean, root mean square over devices."""
    wall_s: float
    """Host seconds from the first round's start to the end."""
    startup_wall_s: float
    """Host seconds from the first launch until every device was ready."""
    round_wall_s_p50: float | None
    """Median over devices and rounds of a round's host seconds, evaluation left out."""
    round_wall_s_p95: float | None
    """95th percentile of the same."""
    waiting: Waiting | None = None
    """At sites, or with `training.local_wall_s`: each device's steps and waiting, and what it waited for."""
    stragglers: Stragglers | None = None
    """The devices for which others wait, and why; None in summaries of releases up to 0.10."""
    shows_simulated_costs: bool = True
    """Whether the printed summary has simulated time and energy; at sites, some setting must ask for them."""
    bytes_sent: int
    """Bytes handed to sockets, headers and acknowledgements included."""
    tx_bytes: int | None = None
    """Bytes of the packets that were transmitted, with checksums and retransmissions. A broadcast counts
    once, and an ideal downlink or a free link not at all. None with an analog radio, and with rounds of
    release 0.8 or earlier."""
    large_payload_bytes: dict[Way, int] | None = None
    """With `zmq`: bytes of payloads from 64 KiB on, by the way that they took; smaller ones take TCP."""
    real_traffic: RealTraffic | None = None
    """With links between hosts: their routes, bytes, throughputs and round trips; all bytes of devices."""
    values_out_of_range: int = 0
    """Finite values that the codec could not represent, counted in each frame that was encoded."""
    frames_missing_air: int
    """Frames that missed the simulated deadline of the round."""
    frames_missing_wall: int
    """Frames that the host did not deliver in time; 0 unless something is wrong."""
    frames_missing_dead: int
    """Frames of neighbours that were lost."""
    frames_dropped: int
    """Invalid frames that receivers dropped (truncated, of a wrong size, run, version or epoch, ...)."""
    stale_rounds_mean: float | None = None
    """In asynchronous gossip: mean age of a mixed frame in rounds."""
    aggregation_mse: float | None = None
    """With an analog radio: the mean squared error per value of a received sum, against the exact weighted
    sum of all senders. This and the next two are means over receivers and rounds."""
    aggregation_nmse: float | None = None
    """The squared norm of that error, divided by that of the exact sum."""
    aggregation_nmse_active: float | None = None
    """The same ratio against the sum of only the senders that transmitted, so without truncation."""
    policy: PolicySummary | None = None
    """With a policy: means of its decisions."""
    epsilon: float | None = None
    """With `[privacy]`: the largest epsilon of a device, for `privacy.delta`."""
    epsilon_caveats: tuple[str, ...] = ()
    """With `[privacy]`: why epsilon is no guarantee, each with its remedy."""
    epsilon_per_device: tuple[float, ...] = ()
    """With `[privacy]`: epsilon of each device."""
    private_steps_per_device: tuple[int, ...] = ()
    """With `[privacy]`: local steps that epsilon counts, with those that were lost and taken again."""
    pids: tuple[int, ...]
    """Process id of each device."""
    devices_per_process: int | None = None
    """Devices in each process at the start, on which wall-clock times depend; None before release 0.8."""
    compare: dict[str, Self] = {}
    """The same experiment under other conditions (`--compare`)."""
