"""Renders an experiment as a Compose file: a coordinator, its page, and devices with their own limits.

Devices with the same frequency and files are replicas of one service. Otherwise each device is a service of
its own and asks the coordinator for its number.
"""

import json
import os
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from coordinator.launch.invited import invitations_of
from coordinator.launch.launcher import refuse_objects
from coordinator.launch.resources.footprint import MIB, footprint
from coordinator.launch.scripts.launcher import defaults_of_script, variables_of
from coordinator.launch.scripts.user_script import UserScript, require_command
from hearsay.deploy.containers import (
    PORT,
    Group,
    Yaml,
    device_groups,
    refuse_in_containers,
    to_yaml,
)
from hearsay.deploy.images import COORDINATOR, announce_builds, node_image, wants_gpus
from hearsay.deploy.secret_files import find_secrets
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import PART_KEYS
from protocol.experiment.base.site_files import is_per_device, of_device
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import custom_components, device_parts
from protocol.experiment.files.inactive import value_of
from protocol.experiment.files.overrides import FILE_KEYS
from protocol.experiment.files.toml_file import files_copied, files_imported, files_read, with_files
from protocol.experiment.workers import with_worker_size, worker_size
from protocol.host.notes import note
from protocol.wire.node_calls import Survey

COORDINATOR_URL = f"tcp://coordinator:{PORT}"
KEY_FILE = "/key/run"
PAYLOADS = "/payloads"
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


@dataclass(frozen=True)
class ComposeInput:
    """The experiment's file, the overrides of its keys, and the file to write."""

    file: Path
    overrides: tuple[str, ...] = ()
    out: Path | None = None
    """None: stdout."""
    script: UserScript | None = None
    """The command of each device; None for built-in ones."""

    @property
    def folder(self) -> Path:
        """Return the folder that containers see as `/experiments`."""
        return self.file.parent.resolve()

    @property
    def base(self) -> Path:
        """Return the folder that paths in the Compose file are relative to."""
        return self.out.parent if self.out else Path()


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
    volumes = ["key", "alive", *(["payloads"] if _shares_memory(experiment) else [])]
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
    overrides = [part for o in source.overrides for part in ("--set", _in_container(o, mounted))]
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


def _shares_memory(experiment: Experiment) -> bool:
    """Say whether devices get a common volume for payloads.

    Devices with data of their own get none: each could read and change the payloads of all others there.
    """
    transport = experiment.transport
    return transport.kind == "zmq" and transport.shared_memory and not _is_site(experiment)


def _in_container(override: str, mounted: Experiment) -> str:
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


def _binds(paths: Iterable[Path], source: ComposeInput) -> list[Yaml]:
    """Return read-only volumes for the folder of the experiment file, or for files in it."""
    return [volume for path in sorted(set(paths)) for volume in _bind(path, path, source)]


def _bind(path: Path, seen_as: Path, source: ComposeInput, *, is_written: bool = False) -> list[Yaml]:
    """Return volumes that show a file or folder as if it were at seen_as, without invitations."""

    def volume(kind: str, target: Path, **origin: str) -> Yaml:
        read_only = not (is_written and target == seen_as)
        return {"type": kind, **origin, "target": _plain(_inside(target, source)), "read_only": read_only}

    volumes = [volume("bind", seen_as, source=_beside(path, source.base))]
    for secret in find_secrets(path):
        target = seen_as / secret.relative_to(path)
        volumes.append(
            volume("tmpfs", target) if secret.is_dir() else volume("bind", target, source=os.devnull)
        )
    return volumes


def _inside(path: Path, source: ComposeInput) -> str:
    """Return the name that containers have for a path in the experiment's folder."""
    return str("/experiments" / path.relative_to(source.folder))


def _is_site(experiment: Experiment) -> bool:
    """Say whether devices have files of their own, and so must not see what the others write."""
    return is_per_device(experiment.data.file)


def _installed_parts(experiment: Experiment) -> dict[str, str]:
    """Return the custom components of devices that are no files; only the run folder can name these."""
    read = files_read(experiment)
    return {key: name for key, name in device_parts(experiment).items() if key not in read}


def _site_files(experiment: Experiment, device: int) -> dict[Path, Path]:
    """Return the files of a device with its own data, by the path at which it expects each."""
    read, folder = files_read(experiment), Path(experiment.folder)
    files = {
        file: file for file in (*(Path(of_device(one, device)) for one in read.values()), *_code(experiment))
    }
    if _installed_parts(experiment):
        return files
    # As in a run folder, `--parts` has all custom components side by side.
    beside = {read[key].name: read[key] for key in device_parts(experiment)} | files_imported(experiment)
    return files | {folder / name: file for name, file in beside.items()}


def _code(experiment: Experiment) -> list[Path]:
    """Return the Python files that components may import: those in their folder, and in its packages."""
    if not custom_components(experiment):
        return []
    folder = Path(experiment.folder)
    packages = [init.parent for init in folder.glob("*/__init__.py")]
    return [*folder.glob("*.py"), *(file for package in packages for file in package.rglob("*.py"))]


def _device_mounts(experiment: Experiment, group: Group, source: ComposeInput) -> list[Yaml]:
    """Return the volumes of a device.

    With a file of its own, it sees no folder that may hold another's data, checkpoints or privacy record. The
    coordinator then writes its files into the run folder.
    """
    read = files_read(experiment)
    if group.device is not None and _is_site(experiment):
        files = sorted(_site_files(experiment, group.device).items())
        runs = ["./runs:/runs"] if _installed_parts(experiment) else []
        return [
            *runs,
            "key:/key:ro",
            *(one for seen_as, file in files for one in _bind(file, seen_as, source)),
        ]
    reads_beside = (
        source.script or custom_components(experiment) or read.keys() - files_copied(experiment).keys()
    )
    return [
        "./runs:/runs",
        "./data:/data:ro",
        "key:/key:ro",
        *([f"payloads:{PAYLOADS}"] if _shares_memory(experiment) else []),
        *(
            _bind(source.folder, source.folder, source, is_written=bool(source.script))
            if reads_beside
            else []
        ),
    ]


def _coordinator_mounts(experiment: Experiment, source: ComposeInput) -> list[Yaml]:
    """Return the volumes of the coordinator, which sees no file that is a device's own."""
    seen = [source.folder]
    if _is_site(experiment):
        seen = [source.folder / source.file.name, *files_copied(experiment).values(), *_code(experiment)]
    return ["./runs:/runs", "key:/key", "alive:/alive", *_binds(seen, source)]


def _coordinator(experiment: Experiment, source: ComposeInput) -> dict[str, Yaml]:
    knock = f"import socket; socket.create_connection(('127.0.0.1', {PORT}), 2).close()"
    return {
        **_CONTAINER,
        "image": COORDINATOR,
        "command": _words(coordinator_command(experiment, source)),
        "volumes": _coordinator_mounts(experiment, source),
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
    if _shares_memory(experiment):
        environment["HEARSAY_SHARED_MEMORY"] = PAYLOADS
    if group.device is not None and _is_site(experiment) and not _installed_parts(experiment):
        own_file = _inside(Path(of_device(experiment.data.file, group.device)), source)
        environment["HEARSAY_OWNER_OF"] = _plain(own_file) if experiment.transport.in_step else KEY_FILE
        command += ["--parts", _inside(Path(experiment.folder), source)] if device_parts(experiment) else []
    service: dict[str, Yaml] = {
        **_CONTAINER,
        "image": node_image(experiment),
        "command": _words(command),
        "volumes": _device_mounts(experiment, group, source),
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
        "working_dir": _plain(_inside(source.script.folder.resolve(), source)),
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
    for key, name in _installed_parts(experiment).items() if _is_site(experiment) else ():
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


def _beside(path: Path, base: Path) -> str:
    """Return a path relative to the Compose file's folder, so that both can be moved together."""
    seen = os.path.relpath(path.resolve(), base.resolve())
    try:
        seen.encode()
    except UnicodeEncodeError as error:
        raise BadInput(f"{path}: the name is not UTF-8, which a Compose file needs; rename it") from error
    return _plain(seen if seen.startswith("..") else f"./{seen}")


def _words(command: Sequence[str]) -> list[Yaml]:
    return [_plain(word) for word in command]


def _plain(text: str) -> str:
    """Escape dollar signs, which begin a variable in a Compose file."""
    return text.replace("$", "$$")
