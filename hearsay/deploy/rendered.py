"""What a Compose file tells the coordinator's container, and the check that the file is still current."""

import json
import os
from hashlib import sha256
from pathlib import Path

from coordinator.launch.scripts.gpus import gpu_settings
from hearsay.deploy.containers import PORT
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment

COORDINATOR_URL = f"tcp://coordinator:{PORT}"
NODE = "node"
"""The host name that has an address for the container of each device."""
KEY_FILE = "/key/run"
ALIVE = "/alive/coordinator"
"""The pipe by which other containers learn that the coordinator has ended (docker/entrypoint.py)."""

DEVICES = "HEARSAY_RENDERED_DEVICES"
"""The number of devices for which the file has containers; missing if the replicas are counted."""
GPUS = "HEARSAY_RENDERED_GPUS"
"""The `rendered_gpus` of the file; missing if its containers follow the experiment in that."""
INSTALLED_FROM = Path("/opt/hearsay/installed-from.json")
"""In the image of a project: the hashes of the mounted files from which its packages were installed."""

_RENDER_AGAIN = "repeat hearsay render compose, with --force"


def fingerprint(file: Path) -> str:
    """Return a short hash of a file."""
    return sha256(file.read_bytes()).hexdigest()[:12]


def rendered_gpus(experiment: Experiment) -> str:
    """Return the settings from which a Compose file has its GPUs; empty without any."""
    return gpu_settings(experiment) if experiment.resources.requests_gpus else ""


def require_current_file(experiment: Experiment) -> None:
    """Raise BadInput if the experiment or its requirements need another Compose file."""
    rendered = os.environ.get(DEVICES)
    if rendered is None and experiment.has_script:
        raise BadInput(
            "training.loop = script: these containers run built-in devices; write a file for the script with "
            "hearsay render compose FILE --out compose.yaml -- python train.py"
        )
    if rendered not in (None, str(experiment.devices)):
        raise BadInput(
            f"devices = {experiment.devices}: the Compose file has containers for {rendered}; {_RENDER_AGAIN}"
        )
    if os.environ.get(GPUS) not in (None, rendered_gpus(experiment)):
        raise BadInput(
            f"resources.gpus, resources.devices_per_gpu: the Compose file has others; {_RENDER_AGAIN}"
        )
    hashes = json.loads(INSTALLED_FROM.read_bytes()) if INSTALLED_FROM.is_file() else {}
    for name, installed in hashes.items():
        # The coordinator of sites sees only a few files.
        if Path(name).is_file() and fingerprint(Path(name)) != installed:
            raise BadInput(f"{name}: has changed, so the image has other packages; {_RENDER_AGAIN}")
