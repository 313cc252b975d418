"""Gives each script one GPU, on this host or in the containers of a Compose file."""
# See docs/decisions/processes.md#placement-on-gpus

import json
import os
from dataclasses import replace
from functools import partial
from pathlib import Path

from pydantic import BaseModel

from coordinator.control.interrupt import Interrupt
from coordinator.launch.resources.gpus import VISIBLE, Seen, query_gpus
from coordinator.launch.resources.host_share import WHOLE_HOST, HostShare
from coordinator.launch.resources.placement import candidates, place_in_share, share_out
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.resolve import parse
from protocol.host.storage.files import holding_lock

CHOICE = "gpus.json"
"""In the folder that all containers mount: the `ScriptGpus` of the first one to start."""


class ScriptGpus(BaseModel):
    """The GPUs of all scripts of a run, and the lines that explain them to the user."""

    visible: tuple[str, ...] = ()
    """The value of CUDA_VISIBLE_DEVICES for each device; empty if the variable stays as it is."""
    lines: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    error: str = ""
    """Why containers could not choose; only their coordinator can refuse the run."""

    def variables_of(self, device: int) -> dict[str, str]:
        """Return the environment variables by which the script of a device sees only its GPU."""
        return {VISIBLE: self.visible[device]} if self.visible else {}


def choose_gpus(experiment: Experiment, seen: Seen, share: HostShare = WHOLE_HOST) -> ScriptGpus:
    """Spread the scripts over the GPUs that were found; raises BadInput."""
    chosen = candidates(experiment, seen)
    if not chosen:  # there may be GPUs that nvidia-smi lacks; a script without one warns of that itself
        return ScriptGpus(visible=() if experiment.may_use_gpus else ("",) * experiment.devices)
    placement = place_in_share(share, chosen, partial(share_out, experiment))
    uuids: dict[int | None, str] = {gpu.index: gpu.uuid for gpu in chosen}
    visible = tuple(uuids.get(index, "") for index in placement.gpus)
    return ScriptGpus(visible=visible, lines=placement.lines, warnings=placement.warnings)


def gpu_settings(experiment: Experiment) -> str:
    """Return the settings on which the choice depends, as JSON."""
    resources = experiment.resources.model_dump(include={"gpus", "devices_per_gpu"})
    return json.dumps({"devices": experiment.devices, "resources": resources})


def choose_in_container(settings: str, common: Path) -> ScriptGpus:
    """Return the choice of all containers, which see the same GPUs; settings: from `gpu_settings`.

    The first container chooses for all, since later ones would see the memory that scripts have taken.
    """
    with holding_lock(common):
        if not (common / CHOICE).exists():
            try:
                experiment = parse(json.loads(settings) | {"training": {"loop": "script"}}, source="--gpus")
                choice = choose_gpus(experiment, _with_host_numbers(experiment))
            except BadInput as error:
                choice = ScriptGpus(error=str(error))
            (common / CHOICE).write_text(choice.model_dump_json(), encoding="utf-8")
    return read_choice(common)


def read_choice(common: Path) -> ScriptGpus:
    """Return what the containers have chosen; nothing if their Compose file does not ask for that."""
    file = common / CHOICE
    return ScriptGpus.model_validate_json(file.read_bytes()) if file.exists() else ScriptGpus()


def _with_host_numbers(experiment: Experiment) -> Seen:
    """Return the GPUs of this container; Docker counts those of `device_ids` from 0."""
    seen = query_gpus(os.environ, Interrupt())
    listed = experiment.resources.gpus
    if not isinstance(listed, tuple) or len(listed) != len(seen.gpus):
        return seen
    pairs = zip(sorted(listed), seen.gpus, strict=True)
    return replace(seen, gpus=tuple(replace(gpu, index=number) for number, gpu in pairs))
