"""Which models are evaluated during a run (`training.evaluate`), and which devices make up their mean."""

from collections.abc import Sequence
from os.path import lexists

from protocol.experiment.base.site_files import of_device
from protocol.experiment.checks.attacks import attackers
from protocol.experiment.checks.traits import MEAN_MODEL
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import clusters_of
from protocol.random_streams import Purpose, stream

OWN_TEST_SETS = (
    "training.evaluate = mean: needs one test set for all devices, and each has its own; name a common "
    f"data.test_file, or {MEAN_MODEL.advice}"
)


def evaluates_mean(experiment: Experiment) -> bool:
    """Say whether the averaged model is evaluated; scripts evaluate what they like."""
    return MEAN_MODEL.is_in(experiment)


def reads_only_test_file(experiment: Experiment, device: int) -> bool:
    """Return whether the run is an evaluation that does without the training file, which this host lacks."""
    data = experiment.data
    return experiment.is_evaluation and bool(data.test_file) and not lexists(of_device(data.file, device))


def next_evaluation(experiment: Experiment, round_: int) -> int:
    """Return the first round, from this one on, after which an evaluation is due; the last one always is."""
    every, last = experiment.training.evaluate_every or experiment.rounds, experiment.rounds - 1
    return max(round_, min(last, round_ + -(round_ + 1) % every))


def honest_devices(experiment: Experiment) -> list[int]:
    """Return the devices that count in scores: all but attackers and relays."""
    attacking = attackers(experiment)
    devices = range(experiment.aggregation.num_relays, experiment.devices)
    return [device for device in devices if device not in attacking]


def is_evaluated_throughout(experiment: Experiment, device: int) -> bool:
    """Say whether a device evaluates its own model before its last round.

    A sample of devices is the same in all rounds, so that its curve shows training and not sampling noise.
    """
    which = experiment.training.evaluate
    if isinstance(which, str):
        return which != "mean"
    sample = stream(experiment.seed, Purpose.EVALUATED_DEVICES).permutation(honest_devices(experiment))[
        :which
    ]
    return device in sample or device < experiment.aggregation.num_servers


def devices_with_parts(experiment: Experiment) -> Sequence[int]:
    """Return the devices among which a common test set is split. Clients with a server's model score none."""
    if experiment.training.evaluate != "split" or not experiment.classifies:
        return ()
    return honest_devices(experiment) if experiment.model.local else averaged_devices(experiment)


def averaged_devices(experiment: Experiment) -> Sequence[int]:
    """Return the devices whose parameters make up the averaged model; clients of servers hold older ones."""
    return range(experiment.aggregation.num_servers) or honest_devices(experiment)


def weight_in_mean(experiment: Experiment, device: int, num_samples: Sequence[int]) -> int:
    """Return the weight of one of `averaged_devices`: a server stands for its cluster.

    num_samples: training samples of each device; only read with `training.device_weights = "samples"`.
    """
    cluster = clusters_of(experiment)[device] if experiment.aggregation.num_servers > 1 else (device,)
    if experiment.training.device_weights == "equal":
        return max(len(cluster) - bool(experiment.aggregation.num_base_stations), 1)
    return sum(num_samples[one] for one in cluster) or int(device < experiment.aggregation.num_base_stations)
