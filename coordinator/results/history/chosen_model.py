"""Which devices a model that a user asks for is made of."""

from collections.abc import Iterable
from pathlib import Path

from coordinator.results.history.history import history
from coordinator.results.log.event_log import read_events
from protocol.errors import BadInput
from protocol.experiment.checks.attacks import attackers
from protocol.experiment.evaluation import averaged_devices, weight_in_mean
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER
from protocol.host.notes import note
from protocol.host.storage.run_files import parameters_file
from protocol.stored.reading import stored_experiment
from protocol.stored.site import read_site


def choose_devices(run_dir: Path, device: int | str) -> int | dict[int, int]:
    """Return a device, or for `mean` the weight of each honest one with a model; raises BadInput."""
    experiment = stored_experiment(run_dir)
    attacking = attackers(experiment)
    if not isinstance(device, str) or device.isdecimal():
        if int(device) in attacking:
            note(f"warning: {run_dir}: device {device} is an attacker; choose another device, or mean")
        return int(device)
    if device != "mean":
        raise BadInput(f"device {device}: expected the number of a device, or mean")
    if experiment.model.local:
        raise BadInput(
            f"{run_dir}: model.local keeps some tensors personalised, so there is no mean model; name a "
            "device"
        )
    if site := read_site(run_dir):
        note(f"{run_dir}: a site folder has no mean; using the model of its device, {site.device}")
        return site.device
    if experiment.runtime.site_files == "local" and not any(run_dir.glob("device-*.safetensors")):
        raise BadInput(
            f"{run_dir}: with runtime.site_files = local, the models are in the site folders; name one of "
            "these, on its host"
        )
    if experiment.aggregation.num_servers == 1:  # it holds the mean, and clients hold older ones
        return SERVER
    if experiment.aggregation.num_servers:
        return _weights(run_dir, experiment, averaged_devices(experiment))
    honest = averaged_devices(experiment)
    saved = [one for one in honest if (run_dir / parameters_file(one)).is_file()]
    if not saved:
        raise BadInput(
            f"{run_dir}: has no parameters of any device; the run is in progress or has failed, and then "
            "hearsay resume may continue it"
        )
    if len(saved) < len(honest):
        note(f"warning: {run_dir}: the mean is that of the {len(saved)} devices that saved a model")
    return _weights(run_dir, experiment, saved)


def _weights(run_dir: Path, experiment: Experiment, devices: Iterable[int]) -> dict[int, int]:
    is_equal = experiment.training.device_weights == "equal"
    num_samples = () if is_equal else history(read_events(run_dir)).started.num_samples
    return {device: weight_in_mean(experiment, device, num_samples) for device in devices}
