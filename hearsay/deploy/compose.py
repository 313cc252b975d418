"""Renders an experiment as a Compose file: a coordinator, its page, and devices with their own limits.

Devices with the same frequency and files are replicas of one service. Otherwise each device is a service of
its own and asks the coordinator for its number.
"""

import json
import re
from collections.abc import Sequence
from pathlib import Path

from coordinator.launch.invited import invitations_of
from coordinator.launch.launcher import refuse_objects
from coordinator.launch.resources.footprint import MIB, footprint
from coordinator.launch.scripts.launcher import defaults_of_script, variables_of
from coordinator.launch.scripts.user_script import UserScript, require_command
from hearsay.deploy.compose_input import ComposeInput, escaped, in_container
from hearsay.deploy.containers import (
    PORT,
    Group,
    Yaml,
    device_groups,
    refuse_in_containers,
    to_yaml,
)
from hearsay.deploy.images import COORDINATOR, announce_builds, node_image, wants_gpus
from hearsay.deploy.mounts import (
    PAYLOADS,
    coordinator_mounts,
    device_mounts,
    installed_parts,
    is_site,
    shares_memory,
)
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import PART_KEYS
from protocol.experiment.base.site_files import is_per_device, of_device
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts
from protocol.experiment.files.inactive import value_of
from protocol.experiment.files.overrides import FILE_KEYS
from protocol.experiment.files.toml_file import files_read, with_files
from protocol.experiment.workers import with_worker_size, worker_size
from protocol.host.notes import note
from protocol.wire.node_calls import Survey

COORDINATOR_URL = f"tcp://coordinator:{PORT}"
KEY_FILE = "/key/run"
ALIVE = "/alive/coordinator"
"""The pipe by which the page ends with the coordinator (docker/entrypoint.py)."""

_CONTAINER: dict[str, Yaml] = {
    "user": "0:0",  # docker/entrypoint.py then becomes the owner of the runs folder
    "cap_drop": ["ALL"],
    "cap_add": ["SETUID", "SETGID", "KILL"],  # KILL: the init process passes signals on to that owner
    "security_opt": ["no-new-privileges:true"],
    "init": True,
    "stop_grace_period": "20s",
}

_IN_MEMORY: dict[str, Yaml] = {"type": "tmpfs", "device": "tmpfs", "o": "mode=1777"}
"""Options of the volumes with the key of the run and with payloads, so that no disk keeps them."""

_PAGE: dict[str, Yaml] = {
    **_CONTAINER,
    "image": COORDINATOR,
    "command": ["hearsay", "serve", "/runs", "--attached"],
    "network_mode": "host",  # for the first free port of the host's loopback, which it prints
    "environment": {"HEARSAY_ENDS_WITH": ALIVE},
    "volumes": ["./runs:/runs:ro", "alive:/alive:ro"],
    "depends_on": ["coordinator"],
}


def render_compose(
    experiment: Experiment,
    survey: Survey | None,
    source: ComposeInput,
    *,
    cores: float,
    has_page: bool = True,
) -> str:
    """Return the Compose file of an experiment; cores: of the fastest device; survey: None for scripts.

    Raises BadInput for an experiment that containers cannot run.
    """
    experiment = with_worker_size(experiment, worker_size(experiment))
    _refuse(experiment, source)
    _warn(experiment, source)
    needs_bytes = footprint(experiment, survey).container_bytes if survey else (0,) * experiment.devices
    groups = device_groups(experiment, needs_bytes, cores=cores)
    in_all = sum(group.replicas * group.cores for group in groups)
    name = experiment.name.lower().replace(".", "-")
    volumes = ["key", "alive", *(["payloads"] if shares_memory(experiment) else [])]
    document: dict[str, Yaml] = {
        "name": f"hearsay-{name}",
        "services": {
            "coordinator": _coordinator(experiment, source),
            **{group.name: _node(experiment, group, source) for group in groups},
            **({"page": _PAGE} if has_page else {}),
        },
        "networks": {"air": {"internal": True}},
        "volumes": {volume: {"driver_opts": _IN_MEMORY} for volume in volumes},
    }
    return (
        f"# {experiment.name}: written by `hearsay render compose`.\n"
        f"# Images: docker compose -f docker/compose.yaml build, in the sources.\n"
        f"{announce_builds(experiment)}"
        f"# Before the first run: mkdir -p runs data. The files of a run belong to the owner of runs.\n"
        f"# All devices together may use {in_all:g} cores. With fewer cores, their speeds differ less than\n"
        f"# they should: render the file again with a smaller --cores.\n"
        f"{to_yaml(document)}"
    )


def coordinator_command(experiment: Experiment, source: ComposeInput) -> list[str]:
    """Return the command that starts the coordinator in its container."""
    folder = source.folder
    files = {key: f"/experiments/{file.relative_to(folder)}" for key, file in _files(experiment).items()}
    mounted = with_files(experiment, files)
    overrides = [part for o in source.overrides for part in ("--set", _override_in_container(o, mounted))]
    return [
        "hearsay",
        "run",
        f"/experiments/{source.file.name}",
        *overrides,
        "--listen",
        f"tcp://0.0.0.0:{PORT}",
        *_access(experiment),
        *(["--no-invitations"] if invitations_of(source.file).is_dir() else []),
    ]


def node_command(experiment: Experiment, group: Group) -> list[str]:
    """Return the command that starts a device in its container."""
    number = [] if group.device is None else ["--device", str(group.device)]
    return ["python", "-P", "-m", "node", "--coordinator", COORDINATOR_URL, *_access(experiment), *number]


def _access(experiment: Experiment) -> list[str]:
    """Return the options for the key of the run; gloo has none between containers."""
    return ["--insecure"] if experiment.transport.in_step else ["--key", KEY_FILE]


def _override_in_container(override: str, mounted: Experiment) -> str:
    """Return an override with the files that it names as containers see them; so does mounted."""
    key = override.partition("=")[0].strip()
    if key not in (*FILE_KEYS, *PART_KEYS) and not (key == "model.name" and mounted.model.folder):
        return override
    value = value_of(mounted, key)
    return f"{key}={json.dumps(value, ensure_ascii=False) if isinstance(value, tuple) else value}"


def _files(experiment: Experiment) -> dict[str, Path]:
    """Return the files that containers need, with the folder in which file names of components start."""
    folder = {"folder": Path(experiment.folder)} if experiment.folder else {}
    return files_read(experiment) | folder


def _coordinator(experiment: Experiment, source: ComposeInput) -> dict[str, Yaml]:
    knock = f"import socket; socket.create_connection(('127.0.0.1', {PORT}), 2).close()"
    return {
        **_CONTAINER,
        "image": COORDINATOR,
        "command": _words(coordinator_command(experiment, source)),
        "volumes": coordinator_mounts(experiment, source),
        "environment": {"HEARSAY_HOLDS": ALIVE},
        "healthcheck": {
            "test": ["CMD", "python3", "-c", knock],
            "interval": "2s",
            "timeout": "5s",
            "retries": 30,
        },
        "networks": ["air"],
    }


def _node(experiment: Experiment, group: Group, source: ComposeInput) -> dict[str, Yaml]:
    limits: dict[str, Yaml] = {
        "cpus": f"{group.cores:.3f}",
        "memory": f"{group.memory_bytes // MIB}M",
    }
    gpus: Yaml = {"devices": [{"driver": "nvidia", "count": "all", "capabilities": ["gpu"]}]}
    resources: Yaml = {"limits": limits, **({"reservations": gpus} if wants_gpus(experiment) else {})}
    command, environment = node_command(experiment, group), {"HEARSAY_DATA": "/data"}
    if shares_memory(experiment):
        environment["HEARSAY_SHARED_MEMORY"] = PAYLOADS
    if group.device is not None and is_site(experiment) and not installed_parts(experiment):
        own_file = in_container(Path(of_device(experiment.data.file, group.device)), source)
        environment["HEARSAY_OWNER_OF"] = escaped(own_file) if experiment.transport.in_step else KEY_FILE
        command += (
            ["--parts", in_container(Path(experiment.folder), source)] if device_parts(experiment) else []
        )
    service: dict[str, Yaml] = {
        **_CONTAINER,
        "image": node_image(experiment),
        "command": _words(command),
        "volumes": device_mounts(experiment, group, source),
        "environment": environment,
        "restart": f"on-failure:{experiment.runtime.restarts}" if experiment.runtime.restarts else "no",
        "depends_on": {"coordinator": {"condition": "service_healthy"}},
        "deploy": {"replicas": group.replicas, "resources": resources},
        "networks": ["air"],
    }
    if source.script is None or group.device is None:
        return service
    del limits["memory"]  # the need of a script is unknown
    environment["PYTHONSAFEPATH"] = ""  # the image sets it, and the script may import modules beside it
    node = ["--coordinator", COORDINATOR_URL, *_access(experiment)]
    return service | {
        "command": _words(_script_command(source.script, source)),
        "working_dir": escaped(in_container(source.script.folder.resolve(), source)),
        "environment": environment
        | defaults_of_script(experiment)
        | variables_of(experiment, group.device, node),
    }


def _script_command(script: UserScript, source: ComposeInput) -> list[str]:
    """Return a script's command with absolute paths as containers see them; raises BadInput."""
    if not script.folder.resolve().is_relative_to(source.folder):
        raise BadInput(f"{script.folder}: containers see only {source.folder}; render the file from there")
    if Path(program := script.words[0]).is_absolute() and Path(program).name.startswith("python"):
        raise BadInput(f"{program}: containers use their own Python; write python")
    folder = re.compile(rf"^([^=/]+=)?{re.escape(str(source.folder))}(?=/|$)")  # also in --data=PATH
    return [folder.sub(r"\1/experiments", word) for word in script.words]


def _warn(experiment: Experiment, source: ComposeInput) -> None:
    model = experiment.model
    if source.script:
        note(
            f"note: the containers cannot download; the image {node_image(experiment)} must have the "
            f"script's packages, and {source.folder} or ./data its data"
        )
    if model.is_pretrained and not model.folder:
        note(
            f"warning: model.name = {model.name}: these containers cannot reach the hub; unless their image "
            f"has the model, save it in a folder in {source.folder} (hf download --local-dir), and set "
            "model.name to that folder"
        )
    for key, name in installed_parts(experiment).items() if is_site(experiment) else ():
        note(
            f"warning: {key} = {name}: with an installed module, each device mounts the run folder, and "
            "sees the checkpoints and privacy records of all devices; import it in a file next to the "
            "experiment file, and name that file"
        )


def _refuse(experiment: Experiment, source: ComposeInput) -> None:
    refuse_objects(experiment)
    require_command(experiment, source.script)
    refuse_in_containers(experiment)
    if worker_size(experiment) > 1 and is_per_device(experiment.data.file):
        raise BadInput(
            f"data.file = {experiment.data.file}: a container sees the file of one device; set "
            "resources.devices_per_process = 1"
        )
    folder = source.folder
    for key, file in _files(experiment).items():
        if not file.is_relative_to(folder):
            raise BadInput(f"{key} = {file}: containers see only {folder}; put it there")


def _words(command: Sequence[str]) -> list[Yaml]:
    return [escaped(word) for word in command]
