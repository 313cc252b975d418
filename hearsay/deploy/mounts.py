"""The volumes of each container in a Compose file, which keep the data of sites apart."""

import os
from collections.abc import Iterable
from pathlib import Path

from hearsay.deploy.caches import Caches
from hearsay.deploy.compose_input import ComposeInput, escaped, in_container, relative_to_file
from hearsay.deploy.containers import Group, Yaml
from hearsay.deploy.secret_files import find_secrets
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
    return ["./runs:/runs", "key:/key", "alive:/alive", *_binds(seen, source)]


def device_mounts(experiment: Experiment, group: Group, source: ComposeInput, caches: Caches) -> list[Yaml]:
    """Return the volumes of a device.

    With a file of its own, it sees no folder that may hold another's data, checkpoints or privacy record. The
    coordinator then writes its files into the run folder.
    """
    # The container of a script listens for the coordinator in `alive`.
    common = ["key:/key:ro", "alive:/alive" if source.script else "alive:/alive:ro", *caches.volumes]
    if group.device is not None and is_site(experiment):
        files = sorted(_site_files(experiment, group.device).items())
        runs = ["./runs:/runs"] if installed_parts(experiment) else []
        return [*runs, *common, *(one for seen_as, file in files for one in _bind(file, seen_as, source))]
    read_there = files_read(experiment).keys() - files_copied(experiment).keys()
    reads_beside = source.script or custom_components(experiment) or read_there
    beside = (
        _bind(source.folder, source.folder, source, is_written=bool(source.script)) if reads_beside else []
    )
    return [
        "./runs:/runs",
        caches.data,
        *common,
        *([f"payloads:{PAYLOADS}"] if shares_memory(experiment) else []),
        *beside,
    ]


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
    return [volume for path in sorted(set(paths)) for volume in _bind(path, path, source)]


def _bind(path: Path, seen_as: Path, source: ComposeInput, *, is_written: bool = False) -> list[Yaml]:
    """Return volumes that show a file or folder as if it were at seen_as, without invitations."""

    def volume(kind: str, target: Path, **origin: str) -> Yaml:
        read_only = not (is_written and target == seen_as)
        return {
            "type": kind,
            **origin,
            "target": escaped(in_container(target, source)),
            "read_only": read_only,
        }

    volumes = [volume("bind", seen_as, source=relative_to_file(path, source.base))]
    for secret in find_secrets(path):
        target = seen_as / secret.relative_to(path)
        volumes.append(
            volume("tmpfs", target) if secret.is_dir() else volume("bind", target, source=os.devnull)
        )
    return volumes
