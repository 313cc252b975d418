"""Renders an experiment as a Compose file: a coordinator, its page, and devices with their own limits.

Devices with the same frequency and files are replicas of one service. Otherwise each device is a service of
its own and asks the coordinator for its number.
"""

import json
import re
import shlex
from collections.abc import Sequence
from pathlib import Path

from coordinator.launch.containers import LISTENING, place_file
from coordinator.launch.launcher import refuse_objects
from coordinator.launch.resources.footprint import MIB, footprint
from coordinator.launch.scripts import container
from coordinator.launch.scripts.gpus import gpu_settings
from coordinator.launch.scripts.launcher import defaults_of_script
from coordinator.launch.scripts.user_script import UserScript, require_command
from hearsay.deploy.build_context import BuildContext
from hearsay.deploy.caches import Caches, find_caches
from hearsay.deploy.compose_input import ComposeInput, escaped, in_container, relative_to_file
from hearsay.deploy.containers import (
    PORT,
    Group,
    Yaml,
    device_groups,
    refuse_in_containers,
    to_yaml,
)
from hearsay.deploy.host_paths import DATA, HOST_FOLDER, HOST_MOUNTS, HOST_RUNS
from hearsay.deploy.images import COORDINATOR, announce_builds, node_image
from hearsay.deploy.mounts import (
    PAYLOADS,
    coordinator_mounts,
    device_mounts,
    installed_parts,
    is_site,
    shares_memory,
)
from hearsay.deploy.outside_paths import with_outside_paths
from hearsay.deploy.project_name import project_name
from hearsay.deploy.rendered import ALIVE, COORDINATOR_URL, DEVICES, GPUS, KEY_FILE, NODE, rendered_gpus
from hearsay.deploy.user_mounts import PROJECT, refuse_site_data
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import PART_KEYS
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts
from protocol.experiment.files.inactive import value_of
from protocol.experiment.files.paths import FILE_KEYS
from protocol.experiment.files.toml_file import files_read, with_files
from protocol.experiment.sections.resources import ONLY_LISTED_GPUS
from protocol.experiment.workers import with_worker_size, worker_size
from protocol.host.network.addresses import PRIVATE_NETWORK
from protocol.host.network.invitations import invitations_of
from protocol.host.notes import note
from protocol.wire.node_calls import Survey

FURTHER_ARGUMENTS = " ${HEARSAY_ARGS:-}"
"""Ends the coordinator's command, for options of a single `docker compose up`."""
SHARED_MEMORY = "8g"
"""The limit of /dev/shm, through which a DataLoader's workers pass batches; Docker's default is 64 MB."""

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
    "command": ["hearsay", "serve", "/runs", "--attached"],
    "network_mode": "host",  # for the first free port of the host's loopback, which it prints
    "environment": {"HEARSAY_ENDS_WITH": ALIVE, "HEARSAY_OWNER_OF": ALIVE},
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
    build: BuildContext | None = None,
) -> str:
    """Return the Compose file of an experiment.

    Args:
        experiment: The experiment.
        survey: What a device needs and finds on this host; None for scripts.
        source: The files and the command that the experiment comes from.
        cores: The CPU cores of the fastest device.
        has_page: Whether a container serves the dashboard.
        build: What Compose builds the image from. With None, it uses the images of docker/compose.yaml.

    Raises:
        BadInput: Containers cannot run the experiment.
    """
    experiment = with_worker_size(experiment, worker_size(experiment))
    _refuse(experiment, source)
    _warn(experiment)
    words = _script_command(source.script, source) if source.script else ()
    source = with_outside_paths(experiment, source, words)
    caches = find_caches(experiment, survey).beside(source.mounts)
    needs_bytes = footprint(experiment, survey).container_bytes if survey else (0,) * experiment.devices
    groups = device_groups(experiment, needs_bytes, cores=cores)
    coordinator = _coordinator(experiment, source, caches, build)
    # Compose stops a service before those that it depends on, and only the coordinator ends a run in order.
    coordinator["depends_on"] = [group.name for group in groups]
    nodes = {group.name: _node(experiment, group, source, caches) for group in groups}
    services: dict[str, Yaml] = {
        "coordinator": _container(build, COORDINATOR) | coordinator,
        **{name: _container(build, node_image(experiment)) | node for name, node in nodes.items()},
        **({"page": _container(build, COORDINATOR) | _PAGE} if has_page else {}),
    }
    volumes = ["key", "alive", *(["payloads"] if shares_memory(experiment) else [])]
    document: dict[str, Yaml] = {
        "name": project_name(experiment, source),
        "services": services,
        "networks": {"air": {"internal": True}},
        "volumes": {volume: {"driver_opts": _IN_MEMORY} for volume in volumes},
    }
    images = "# Images: docker compose -f docker/compose.yaml build, in the sources.\n"
    in_all = sum(group.replicas * group.cores for group in groups)
    return (
        f"# {experiment.name}: written by `hearsay render compose`. Start it with `docker compose up`.\n"
        f"{'' if build else images + announce_builds(experiment)}"
        f"# All devices together may use {in_all:g} cores. With fewer cores, their speeds differ less than\n"
        f"# they should: render the file again with a smaller --cores.\n"
        f"{to_yaml(document)}"
    )


def create_folders(base: Path) -> None:
    """Create the folders that a Compose file in base mounts, or the engine would create them for root."""
    for name in ("runs", "data"):
        try:
            (base / name).mkdir(exist_ok=True)
        except OSError as error:
            raise BadInput(f"{base / name}: containers need this folder ({error.strerror})") from error


def _container(build: BuildContext | None, prebuilt: str) -> dict[str, Yaml]:
    """Return what all services have in common."""
    # Anyone may own the name of the image in a public registry.
    return {**_CONTAINER, "image": build.image if build else prebuilt, "pull_policy": "never"}


def _build(experiment: Experiment, source: ComposeInput, build: BuildContext) -> Yaml:
    """Return the build section; an empty TORCH_INDEX selects the default build of torch, which has CUDA."""
    torch_index = "TORCH_INDEX=${TORCH_INDEX:-}" if experiment.resources.requests_gpus else "TORCH_INDEX"
    base_image = [f"BASE_IMAGE={source.base_image}"] if source.base_image else []
    return {
        "context": relative_to_file(build.folder, source.base),
        "dockerfile": "docker/Dockerfile",
        "target": build.target,
        "args": [torch_index, "PIP_INDEX_URL", f"EXTRAS={','.join(build.extras)}", *base_image],
    }


def coordinator_command(experiment: Experiment, source: ComposeInput, caches: Caches) -> list[str]:
    """Return the command that starts the coordinator in its container."""
    files = {key: in_container(file, source) for key, file in _files(experiment).items()}
    mounted = with_files(experiment, files)
    settings = [*(_override_in_container(one, mounted) for one in source.overrides), *caches.overrides]
    overrides = [part for setting in settings for part in ("--set", setting)]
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
    node = ["python", "-P", "-m", "node", "--coordinator", COORDINATOR_URL, *_access(experiment), *number]
    return [
        "--after",
        f"{Path(ALIVE).parent}/{LISTENING}" if experiment.transport.in_step else KEY_FILE,
        *node,
    ]


def _access(experiment: Experiment) -> list[str]:
    """Return the options for the key of the run; gloo has none between containers."""
    return ["--insecure"] if experiment.transport.in_step else ["--key", KEY_FILE]


def _override_in_container(override: str, mounted: Experiment) -> str:
    """Return an override with the files that it names as containers see them; so does mounted."""
    key = override.partition("=")[0].strip()
    if key not in (*FILE_KEYS, *PART_KEYS, *files_read(mounted)):
        return override
    value = value_of(mounted, key)
    if not isinstance(value, str | tuple):  # numbers in place of a component
        return override
    return f"{key}={json.dumps(value, ensure_ascii=False) if isinstance(value, tuple) else value}"


def _files(experiment: Experiment) -> dict[str, Path]:
    """Return the files that containers need, with the folder in which file names of components start."""
    folder = {"folder": Path(experiment.folder)} if experiment.folder else {}
    return files_read(experiment) | folder


def _coordinator(
    experiment: Experiment, source: ComposeInput, caches: Caches, build: BuildContext | None
) -> dict[str, Yaml]:
    requirements = build.requirements if build else None
    environment = {
        "HEARSAY_ARGS": FURTHER_ARGUMENTS.strip(),  # see docker/entrypoint.py
        "HEARSAY_HOLDS": ALIVE,
        HOST_RUNS: "./runs",
        HOST_FOLDER: relative_to_file(source.folder, source.base),
        DEVICES: str(experiment.devices),
    }
    outside = [one for one in source.mounts if not one.target.is_relative_to(PROJECT)]
    if moved := {str(one.target): str(one.source) for one in outside if one.target != one.source}:
        environment[HOST_MOUNTS] = escaped(json.dumps(moved))
    if experiment.has_script or isinstance(experiment.resources.gpus, tuple):
        environment[GPUS] = rendered_gpus(experiment)
    knock = f"import socket; socket.create_connection(('127.0.0.1', {PORT}), 2)"
    return {
        **({"build": _build(experiment, source, build)} if build else {}),
        "cap_add": ["SETUID", "SETGID", "KILL", "CHOWN"],  # CHOWN: for a runs folder that the engine created
        "stop_grace_period": "60s",  # for the devices' checkpoints, and then the summary and the reports
        "command": escaped(shlex.join(coordinator_command(experiment, source, caches))) + FURTHER_ARGUMENTS,
        "environment": environment,
        "volumes": coordinator_mounts(experiment, source, requirements),
        "networks": ["air"],
        "healthcheck": {"test": ["CMD", "python3", "-c", knock], "interval": "2s", "start_period": "60s"},
    }


def _node(experiment: Experiment, group: Group, source: ComposeInput, caches: Caches) -> dict[str, Yaml]:
    limits = {"cpus": f"{group.cores:.3f}"}
    environment = {"HEARSAY_DATA": DATA, PRIVATE_NETWORK: "1", **caches.environment}
    if shares_memory(experiment):
        environment["HEARSAY_SHARED_MEMORY"] = PAYLOADS
    if group.device is not None:
        environment["HEARSAY_PLACE"] = str(place_file(Path(ALIVE).parent, group.device))
    if source.script:  # whose need of memory is unknown
        service = _script_service(experiment, group, source, source.script, environment)
    else:
        limits["memory"] = f"{group.memory_bytes // MIB}M"
        service = _built_in_service(experiment, group, source, environment)
    resources: Yaml = {"limits": limits, **_reservations(experiment)}
    return service | {
        "shm_size": SHARED_MEMORY,
        "volumes": device_mounts(experiment, group, source, caches),
        "networks": ["air"] if group.name == NODE else {"air": {"aliases": [NODE]}},
        # Without the mode, podman-compose starts a single replica.
        "deploy": {"mode": "replicated", "replicas": group.replicas, "resources": resources},
    }


def _reservations(experiment: Experiment) -> dict[str, Yaml]:
    """Return the GPUs of a device's container, among which the device then takes one."""
    if not experiment.resources.requests_gpus:
        return {}
    gpus = experiment.resources.gpus
    which: dict[str, Yaml] = {"count": "all"}
    if isinstance(gpus, tuple):
        which = {"device_ids": [str(gpu) for gpu in sorted(gpus)]}
    return {"reservations": {"devices": [{"driver": "nvidia", **which, "capabilities": ["gpu"]}]}}


def _built_in_service(
    experiment: Experiment, group: Group, source: ComposeInput, environment: dict[str, str]
) -> dict[str, Yaml]:
    """Return how a built-in device starts; the engine restarts it."""
    command = node_command(experiment, group)
    restarts = experiment.runtime.restarts
    environment = environment | {"HEARSAY_RESTARTS": str(restarts)}
    if isinstance(experiment.resources.gpus, tuple):
        environment[ONLY_LISTED_GPUS] = "1"
    if group.device is not None and is_site(experiment) and not installed_parts(experiment):
        environment["HEARSAY_OWNER_OF"] = ALIVE
        if device_parts(experiment):
            command += ["--parts", in_container(Path(experiment.folder), source)]
    return {
        "command": _words(command),
        "environment": environment,
        "restart": f"on-failure:{restarts}" if restarts else "no",
    }


def _script_service(
    experiment: Experiment,
    group: Group,
    source: ComposeInput,
    script: UserScript,
    environment: dict[str, str],
) -> dict[str, Yaml]:
    """Return how a script starts; the coordinator restarts it, as under `hearsay launch`."""
    gpus = ["--gpus", gpu_settings(experiment)] if experiment.resources.requests_gpus else []
    host = ["python", "-P", "-m", container.__name__, *gpus, str(Path(ALIVE).parent), str(group.device)]
    return {
        "command": _words(["--after", ALIVE, *host, *_script_command(script, source)]),
        "working_dir": escaped(in_container(script.folder.resolve(), source)),
        # The image sets PYTHONSAFEPATH, and the script may import modules beside it.
        "environment": {**environment, "PYTHONSAFEPATH": "", **defaults_of_script(experiment)},
    }


def _script_command(script: UserScript, source: ComposeInput) -> list[str]:
    """Return a script's command with absolute paths as containers see them; raises BadInput."""
    if Path(program := script.words[0]).is_absolute() and Path(program).name.startswith("python"):
        raise BadInput(f"{program}: containers use their own Python; write python")
    folder = re.compile(rf"^([^=/]+=)?{re.escape(str(source.folder))}(?=/|$)")  # also in --data=PATH
    return [folder.sub(r"\1/experiments", word) for word in script.words]


def _warn(experiment: Experiment) -> None:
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
    if source.script and not source.script.folder.resolve().is_relative_to(folder):
        raise BadInput(f"{source.script.folder}: containers see only {folder}; render the file from there")
    if experiment.folder and not Path(experiment.folder).is_relative_to(folder):
        raise BadInput(f"folder = {experiment.folder}: containers see only {folder}; put it there")
    refuse_site_data(experiment, source.mounts, source.base / "runs")


def _words(command: Sequence[str]) -> list[Yaml]:
    return [escaped(word) for word in command]
