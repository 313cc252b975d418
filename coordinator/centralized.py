"""The experiment of `--compare centralized`: one device trains on the pooled data of all.

It has the same model, test set, batch size and learning rate. In each round it takes the local steps of all
devices one after the other, so that it has seen as many samples whenever it is evaluated.
"""

from collections.abc import Sequence
from pathlib import Path

from coordinator.launch.describe import check, describe, fetch
from protocol.components.loader import read_parameters, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import without_inactive
from protocol.experiment.files.resolve import parse
from protocol.experiment.participation import num_clients, num_training, with_counted_clients

CENTRALIZED = "centralized"
KEPT = {
    "name",
    "seed",
    "rounds",
    "folder",
    "recipe",
    "data",
    "model",
    "task",
    "training",
    "runtime",
    "resources",
    "log",
}
"""What does not depend on there being several devices. Faults, attacks and privacy are left out."""


def check_poolable(experiment: Experiment) -> None:
    """Raise BadInput unless one device can read all data, and the samples of a round are known."""
    data, where = experiment.data, f"--compare {CENTRALIZED}"
    if experiment.has_script:
        raise BadInput(f"{where}: Hearsay cannot pool the data of scripts; run the script alone on all data")
    unknown = {
        "training.local_steps = adaptive": experiment.training.is_adaptive,
        "training.local_wall_s": experiment.training.is_timed,
        "task.kind = grpo": experiment.task.kind == "grpo",
        "budget.harvest_joules": experiment.budget.recharges,
        **{f"budget.{limit}": True for limit in experiment.budget.limited},
    }
    if setting := next((setting for setting, is_so in unknown.items() if is_so), ""):
        raise BadInput(
            f"{where}: needs a fixed number of samples in each round, which is not possible with {setting}; "
            "remove one of the two"
        )
    if is_per_device(data.file) or _takes_device(experiment):
        source = f"data.kind = {short(data.kind)}" if is_custom(data.kind) else f"data.file = {data.file}"
        raise BadInput(
            f"{where}: {source} gives each device its own data, which cannot be pooled; use one data set "
            "for all, with data.partition = groups"
        )


def centralized(experiment: Experiment, num_samples: Sequence[int]) -> Experiment:
    """Return the experiment on one device; num_samples: training samples of each device. Raises BadInput."""
    if experiment.data.clients:  # devices report only the size of the mean client
        fetch(experiment)
        num_samples = [sum(row) for row in describe(experiment).samples_per_class]
        experiment = with_counted_clients(experiment, len(num_samples))
    table = experiment.model_dump(include=KEPT)
    table |= {"devices": 1, "aggregation": {"kind": "none"}}
    table["data"] |= {"partition": "iid", "options": _options_of_data(experiment)}
    table["data"] |= {"allow_new_rows": False, "clients": 0}
    table.get("runtime", {}).pop("start_devices", None)
    table["training"] |= _steps(experiment, num_samples)
    table["training"] |= {"proximal": 0.0, "reset_momentum": False, "calibration_rounds": 0}
    table["device"] = {
        key: value[0] if isinstance(value, tuple) else value  # the processor of device 0
        for key, value in experiment.device.model_dump().items()
    }
    return without_inactive(parse(table, source=f"--compare {CENTRALIZED}"))


def _steps(experiment: Experiment, num_samples: Sequence[int]) -> dict[str, int]:
    """Return the settings with which one device takes as many samples in a round as all do on average."""
    training, share = experiment.training, num_training(experiment) / num_clients(experiment)
    batch_size, epochs = training.batch_size, training.local_epochs
    passes = [training.epochs_per_round(own) if epochs and own else epochs for own in num_samples]
    if epochs and share == 1 and min(passes, default=epochs) == epochs:
        return {"max_round_steps": 0, "warmup_steps": training.warmup_steps * num_training(experiment)}
    samples = sum(
        one * own or training.steps_per_round(own, device) * min(batch_size, own)
        for device, (one, own) in enumerate(zip(passes, num_samples, strict=True))
    )
    steps = round(share * samples / min(batch_size, sum(num_samples)))
    return {
        "local_epochs": 0,
        "local_steps": max(steps, 1) if samples else 0,
        "warmup_steps": training.warmup_steps * num_training(experiment),
    }


def _takes_device(experiment: Experiment) -> bool:
    """Say whether the user's function returns other data for each device; only a device can import it."""
    if not is_custom(experiment.data.kind):
        return False
    parameters = read_parameters(experiment.data.kind, Path(experiment.folder))
    if parameters is not None and "device" not in parameters:
        return False
    fetch(experiment)
    return check(experiment)


def _options_of_data(experiment: Experiment) -> dict[str, object]:
    """Return the options of the section `data`, without those of an own partition."""
    data = experiment.data
    options = dict(data.model_dump()["options"])
    if not (is_custom(data.kind) and is_custom(data.partition)):
        return options
    taken = read_parameters(data.kind, Path(experiment.folder))
    return {name: value for name, value in options.items() if taken is None or name in taken}
