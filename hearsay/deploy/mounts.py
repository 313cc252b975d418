"""The volumes of each container in a Compose file, which keep the data of sites apart."""

import os
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from hearsay.deploy.caches import Caches
from hearsay.deploy.compose_input import ComposeInput, escaped, in_container, relative_to_file
from hearsay.deploy.containers import Group, Yaml
from hearsay.deploy.secret_files import find_secrets
from hearsay.deploy.user_mounts import Mount
from protocol.experiment.base.site_files import is_per_device, of_device
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import custom_components, device_parts
from protocol.experiment.files.toml_file import files_copied, files_imported, files_read

PAYLOADS = "/payloads"


def coordinator_mounts(experiment: Experiment, source: ComposeInput, requirements: Path | None) -> list[Yaml]:
    """Return the volumes of the coordinator, which sees no file that is a device's own."""
    seen = [source.folder]
    if is_site(experiment):
        seen = [source.folder / source.file.name, *files_copied(experiment).values(), *_code(experiment)]
        seen += [requirements] if requirements else []
    added = _added(replace(one, is_writable=False) for one in source.mounts)
    return ["./runs:/runs", "key:/key", "alive:/alive", *_binds(seen, source), *added]


def device_mounts(experiment: Experiment, group: Group, source: ComposeInput, caches: Caches) -> list[Yaml]:
    """Return the volumes of a device.

    With a file of its own, it sees no folder that may hold another's data, checkpoints or privacy record. The
    coordinator then writes its files into the run folder.
    """
    # The container of a script listens for the coordinator in `alive`.
    common = ["key:/key:ro", "alive:/alive" if source.script else "alive:/alive:ro", *caches.volumes]
    common += _added(source.mounts)
    if group.device is not None and is_site(experiment):
        own = _site_files(experiment, group.device).items()
        files = sorted((seen_as, file) for seen_as, file in own if seen_as.is_relative_to(source.folder))
        runs = ["./runs:/runs"] if installed_parts(experiment) else []
        return [*runs, *common, *(one for seen_as, file in files for one in _bind(file, seen_as, source))]
    beside = []
    if reads_folder(experiment, source):
        beside = _bind(source.folder, source.folder, source, is_written=bool(source.script))
    return [
        "./runs:/runs",
        caches.data,
        *common,
        *([f"payloads:{PAYLOADS}"] if shares_memory(experiment) else []),
        *beside,
    ]


def reads_folder(experiment: Experiment, source: ComposeInput) -> bool:
    """Say whether devices need files of the experiment's folder, which the run folder does not copy."""
    read_there = files_read(experiment).keys() - files_copied(experiment).keys()
    return bool(source.script or custom_components(experiment) or read_there)


def shares_memory(experiment: Experiment) -> bool:
    """Say whether devices get a common volume for payloads.

    Devices with data of their own get none: each could read and change the payloads of all others there.
    """
    transport = experiment.transport
    return transport.kind == "zmq" and transport.shared_memory and not is_site(experiment)


def is_site(experiment: Experiment) -> bool:
    """Say whether devices have files of their own, and so must not see what the others write."""
    return is_per_device(experiment.data.file)


def installed_parts(experiment: Experiment) -> dict[str, str]:
    """Return the custom components of devices that are no files; only the run folder can name these."""
    read = files_read(experiment)
    return {key: name for key, name in device_parts(experiment).items() if key not in read}


def _site_files(experiment: Experiment, device: int) -> dict[Path, Path]:
    """Return the files of a device with its own data, by the path at which it expects each."""
    read, folder = files_read(experiment), Path(experiment.folder)
    files = {
        file: file for file in (*(Path(of_device(one, device)) for one in read.values()), *_code(experiment))
    }
    if installed_parts(experiment):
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


def _binds(paths: Iterable[Path], source: ComposeInput) -> list[Yaml]:
    """Return read-only volumes for the folder of the experiment file, or for files in it."""
    inside = sorted({path for path in paths if path.is_relative_to(source.folder)})
    return [volume for path in inside for volume in _bind(path, path, source)]


def _bind(path: Path, seen_as: Path, source: ComposeInput, *, is_written: bool = False) -> list[Yaml]:
    """Return volumes that show a file or folder as if it were at seen_as, without invitations."""
    mount = Mount(path, Path(in_container(seen_as, source)), is_written, tuple(find_secrets(path)))
    return _volumes(mount, relative_to_file(path, source.base))


def _added(mounts: Iterable[Mount]) -> list[Yaml]:
    """Return the volumes of `--mount`; their paths are absolute, since they do not move with the project."""
    return [volume for mount in mounts for volume in _volumes(mount, escaped(str(mount.source)))]


def _volumes(mount: Mount, origin: str) -> list[Yaml]:
    """Return a mount, and the volumes that hide its secrets; origin: its source in the Compose file."""

    def volume(kind: str, target: Path, **source: str) -> Yaml:
        read_only = not (mount.is_writable and target == mount.target)
        return {"type": kind, **source, "target": escaped(str(target)), "read_only": read_only}

    volumes = [volume("bind", mount.target, source=origin)]
    for secret in mount.secrets:
        target = mount.target / secret.relative_to(mount.source)
        volumes.append(
            volume("tmpfs", target) if secret.is_dir() else volume("bind", target, source=os.devnull)
        )
    return volumes
