"""The time that a link adds for models that are not exchanged in rounds, but sent to the coordinator.

The coordinator's host has the same link as each device, so all uploads share its rate.
"""

from math import ceil

from coordinator.control.checkpoints import CheckpointSchedule
from hearsay.bench.link import Link
from hearsay.bench.traffic import Traffic
from protocol.experiment.evaluation import averaged_devices, evaluates_mean
from protocol.experiment.experiment import Experiment
from protocol.wire.file_transfer import PIECE_BYTES

FLOAT32_BYTES = 4
LONG_RUN_ROUNDS = 1000
"""The most rounds over which the cost of checkpoints is averaged."""


def evaluation_wall_s(traffic: Traffic, experiment: Experiment, link: Link, work_s: float) -> float:
    """Estimate the mean seconds per round spent on transfers for evaluating the averaged model.

    `work_s` is the compute time per round, which overlaps the download of the averaged model.
    """
    if not (evaluates_mean(experiment) and experiment.training.evaluate_every):
        return 0.0
    model_bytes = FLOAT32_BYTES * traffic.num_values
    # One device receives the mean while it computes, and while the others keep the coordinator's link busy.
    return_s = max(
        0.0, link.transfer_wall_s(model_bytes) - work_s - _others_upload_s(traffic, experiment, link)
    )
    upload_s = _upload_wall_s(model_bytes, len(averaged_devices(experiment)), link)
    return (upload_s + return_s) / experiment.training.evaluate_every


def hidden_evaluation_wall_s(traffic: Traffic, experiment: Experiment, link: Link) -> float:
    """Return for how long in a round one device can evaluate while the link keeps the others busy."""
    training = experiment.training
    if experiment.aggregation.kind == "server":
        evaluates_alone = training.evaluate in ("split", "mean") and not experiment.model.local
        return traffic.wall_s(experiment, link) / max(training.evaluate_every, 1) if evaluates_alone else 0.0
    if evaluates_mean(experiment) and training.evaluate_every:
        return _others_upload_s(traffic, experiment, link) / training.evaluate_every
    return 0.0


def _others_upload_s(traffic: Traffic, experiment: Experiment, link: Link) -> float:
    """Return the time in which all devices but one upload their models for an evaluation."""
    return (len(averaged_devices(experiment)) - 1) * link.transfer_wall_s(FLOAT32_BYTES * traffic.num_values)


def checkpoints_wall_s(
    traffic: Traffic,
    experiment: Experiment,
    link: Link,
    rounds: int | None,
    *,
    period_s: float,
    busy_s: float,
    uploads_s: float,
) -> float:
    """Estimate the mean delay per round, in seconds, that background uploads of checkpoints cause.

    Automatic checkpoints begin late, and become rare once a device has waited for its previous upload. So
    this follows the schedule of `CheckpointSchedule` through the rounds of the run.

    Args:
        traffic: The measured run.
        experiment: The settings of that run.
        link: The link of each host.
        rounds: The rounds of the whole run, if they are known.
        period_s: The time per round without any uploads.
        busy_s: The part of `period_s` in which the model exchange uses the link.
        uploads_s: The result of `evaluation_wall_s`.
    """
    if not (num_bytes := _checkpoint_bytes(traffic, experiment)):
        return 0.0
    all_s = _upload_wall_s(num_bytes, experiment.devices, link)
    # TCP gives all connections to the coordinator the same rate, so checkpoints prolong the other uploads.
    shared_s = uploads_s * experiment.devices / len(averaged_devices(experiment))
    slowdown_s = shared_s + busy_s / experiment.devices  # a device's upload has this part of its own link
    schedule, rounds = CheckpointSchedule.of(experiment), min(rounds or LONG_RUN_ROUNDS, LONG_RUN_ROUNDS)
    wall_s = pending_s = 0.0
    for done in range(1, rounds + 1):
        sent_s = min(pending_s, period_s + shared_s)
        pending_s -= sent_s
        wall_s += period_s + uploads_s + slowdown_s * sent_s / (period_s + shared_s)
        waited_s = 0.0
        if schedule.every and done % schedule.every == 0 and done < rounds:
            waited_s, pending_s = pending_s, all_s
        wall_s += waited_s
        schedule.adapt(waited_s, run_wall_s=wall_s, rounds=done)
    return max(0.0, wall_s / rounds - period_s - uploads_s)


def ending_wall_s(traffic: Traffic, experiment: Experiment, link: Link) -> float:
    """Estimate the seconds needed after the last round for final averaging, checkpoint and model uploads."""
    model_bytes = FLOAT32_BYTES * traffic.num_values
    num_bytes = _checkpoint_bytes(traffic, experiment)
    if experiment.runtime.site_files != "local":
        num_bytes += model_bytes
    if evaluates_mean(experiment) and not experiment.training.evaluate_every:
        num_bytes += model_bytes
    wall_s = _upload_wall_s(num_bytes, experiment.devices, link)
    if experiment.has_final_average:  # along a tree to device 0, and back
        width = ceil((experiment.devices - 1) / max(traffic.num_hops, 1))
        wall_s += 2 * traffic.num_hops * (link.delay_wall_s + link.transfer_wall_s(width * model_bytes))
    return wall_s


def _checkpoint_bytes(traffic: Traffic, experiment: Experiment) -> int:
    """Return the size in bytes of a checkpoint sent to the coordinator, or 0 if none is uploaded."""
    if experiment.has_script or experiment.runtime.site_files == "local" or not experiment.checkpoint_every:
        return 0
    return traffic.checkpoint_bytes or FLOAT32_BYTES * traffic.num_values


def _upload_wall_s(num_bytes: int, num_devices: int, link: Link) -> float:
    """Estimate the seconds for `num_devices` devices to upload `num_bytes` each, in acknowledged chunks."""
    receipts_s = 2 * link.delay_wall_s * ceil(num_bytes / PIECE_BYTES)
    transfer_s = link.transfer_wall_s(num_bytes)
    return max(transfer_s + receipts_s, num_devices * transfer_s + min(receipts_s, 2 * link.delay_wall_s))
