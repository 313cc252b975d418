"""The parameter files of an earlier run, which `model.start_from` and `task.teacher` name."""

import gzip
import json
from collections.abc import Callable
from pathlib import Path
from typing import TypeAlias

from protocol.errors import BadInput
from protocol.experiment.evaluation import averaged_devices, weight_in_mean
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.stages import last_stage
from protocol.experiment.participation import SERVER
from protocol.host.notes import warn
from protocol.host.storage import run_files
from protocol.host.storage.decompression import limited
from protocol.stored.formats.settings import Object
from protocol.stored.reading import stored_experiment, stored_settings
from protocol.stored.site import SITE
from protocol.stored.site_models import model_in_use
from protocol.stored.version import check_format

ModelFiles: TypeAlias = dict[Path, int]
"""Files with weights. A model has the tensors of the first, but the weighted mean of their shared tensors."""
MISSING_MODEL_REMEDY = (
    "start the device with the --folder of that run or, for a new site, copy another site's folder to the "
    "coordinator and name its .safetensors file instead of the run"
)


def start_files(
    place_name: str, device: int, key: str = "model.start_from", tell: Callable[[str], object] = warn
) -> ModelFiles:
    """Return the files of a device's model in an earlier run; with servers, it has their shared tensors.

    key: the setting that names the run. tell: gets a warning if some are missing, and others are used.
    Raises BadInput if there are none.
    """
    file, folder = parameters_file(key, place_name, device), model_in_use(last_stage(Path(place_name)))
    settings = _settings(folder)
    aggregation = settings.get("aggregation", {})
    if aggregation.get("kind") != "server":
        wanted = {device % settings["devices"]: 1} if "devices" in settings else {}
    else:
        wanted = _weights_of_servers(folder) if aggregation.get("clusters", 1) > 1 else {SERVER: 1}
    files = {folder / run_files.parameters_file(one): weight for one, weight in wanted.items()}
    found = {one: weight for one, weight in files.items() if one.is_file()} or {file: 1}
    if missing := sorted(one.name for one in files.keys() - found.keys()):
        tell(f"{key} = {place_name}: has no {missing[0]}; using {', '.join(one.name for one in found)}")
    return {file: 0} | found


def parameters_file(key: str, place_name: str, device: int) -> Path:
    """Return the file with a device's parameters in a run folder; with fewer devices there, they repeat.

    place_name: folder, or the file itself. key: the setting that names it. Raises BadInput if there is none.
    """
    place = model_in_use(last_stage(Path(place_name)))
    if not place.exists():
        raise BadInput(f"{key} = {place_name}: there is no such file or folder")
    if not place.is_dir():
        return place
    check_format(place)
    settings, of_server = _settings(place), _global_model(place)
    if of_server and not settings.get("model", {}).get("local"):
        return of_server
    has_stayed = settings.get("runtime", {}).get("site_files") == "local" and not (place / SITE).exists()
    if has_stayed:  # the files here may be those of others
        own = place / run_files.parameters_file(device % settings.get("devices", device + 1))
        if not own.is_file():
            raise BadInput(f"{key} = {place_name}: the model of device {device} stayed in its site folder")
        return own
    files = sorted(place.glob("device-*.safetensors"), key=lambda file: int(file.stem.partition("-")[2]))
    if not files and (place / run_files.EXPORTED_WEIGHTS).is_file():
        return place / run_files.EXPORTED_WEIGHTS
    if not files:
        raise BadInput(f"{key} = {place_name}: has no device-*.safetensors; name a finished run")
    # A lost device has no file, which must not shift those of the others.
    own = place / run_files.parameters_file(device % settings.get("devices", device + 1))
    return own if own in files else files[device % len(files)]


def _weights_of_servers(folder: Path) -> dict[int, int]:
    """Return the weight of each edge server in the global model."""
    experiment = stored_experiment(folder)
    try:
        counts = [] if experiment.training.device_weights == "equal" else _num_samples(folder, experiment)
        return {one: weight_in_mean(experiment, one, counts) for one in averaged_devices(experiment)}
    except (OSError, EOFError, ValueError, LookupError) as error:
        raise BadInput(f"{folder}: its event log lacks the weights of its clusters; restore it") from error


def _num_samples(folder: Path, experiment: Experiment) -> list[int]:
    """Return the last number of training samples that the event log has of each device."""
    counts: list[int] = []
    for file in (*sorted(folder.glob("events/[0-9]*.jsonl*")), *folder.glob("events.jsonl")):
        opener = gzip.open if file.suffix == ".gz" else open
        with limited(opener(file, "rb"), file.stat().st_size, file) as lines:
            for event in (json.loads(line) for line in lines if b'"num_samples"' in line):
                if event["kind"] == "started":
                    counts = event["num_samples"]
                elif event["kind"] in ("joined", "data_changed"):
                    counts[event["device"]] = event["num_samples"]
                if counts and not (experiment.has_late_devices or experiment.data.allow_new_rows):
                    return counts  # a log may have gigabytes
    return counts


def _global_model(place: Path) -> Path | None:
    """Return the file of the server, if a run had one; its clients then hold only older shared parts."""
    folder = last_stage(place)
    file = folder / run_files.parameters_file(SERVER)
    has_server = _settings(folder).get("aggregation", {}).get("kind") == "server"
    return file if has_server and file.is_file() else None


def _settings(folder: Path) -> Object:
    try:
        return stored_settings(folder).with_former_defaults() if folder.is_dir() else {}
    except OSError, ValueError:  # a folder with nothing but parameters
        return {}
