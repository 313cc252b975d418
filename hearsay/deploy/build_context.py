"""The folder from which Compose builds the image of a rendered file, in a checkout or with a wheel."""

import json
import shutil
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from hashlib import sha256
from importlib.metadata import distribution
from pathlib import Path

from hearsay.deploy.compose_input import ComposeInput, in_container
from hearsay.deploy.images import node_image, script_extras, setting_extras
from hearsay.deploy.rendered import INSTALLED_FROM, fingerprint
from hearsay.deploy.requirements import REQUIREMENTS, Requirements
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import custom_components
from protocol.host.bundled import DOCS, EXAMPLES, EXPERIMENTS, IS_CHECKOUT, PACKAGES
from protocol.host.notes import note

FOLDER = ".hearsay"
"""Lies beside the Compose files, and has a context for each."""
_SOURCES = {
    **{PACKAGES / name: ("**/*",) for name in ("hearsay", "node", "coordinator", "protocol")},
    EXAMPLES: ("**/*",),
    EXPERIMENTS: ("**/*.py", "**/*.toml", "larger-*.jsonl"),  # not the data that users put beside these
    DOCS: ("*.md", "papers/*.md", "rules/*.md", "developers/benchmarks.md", "developers/ns3.md"),
}
"""The folders of the source tree that the image needs, as in docker/Dockerfile.dockerignore."""
_LEFT_OUT = {"__pycache__", "bundled", "runs", FOLDER}
_IN_IMAGE = {"node", "privacy", "parquet"}
"""The extras that each image of devices has."""


@dataclass(frozen=True)
class BuildContext:
    """The files and arguments from which the one image of a rendered file is built."""

    folder: Path
    name: str
    """The name of the image, without a tag."""
    files: Mapping[str, bytes]
    extras: tuple[str, ...]
    requirements: Path | None
    base_image: str = ""

    @classmethod
    def of(cls, experiment: Experiment, source: ComposeInput) -> "BuildContext":
        """Collect Hearsay's sources, and the project's requirements if it has code; raises BadInput."""
        files = dict(_hearsay_files())
        extras = setting_extras(experiment)
        file = _find_requirements(experiment, source)
        requirements = Requirements(source.folder / REQUIREMENTS, "")
        if file:
            requirements = Requirements.read(file, "" if source.base_image else torch_version())
            note(f"note: the image gets the packages of {file}")
            extras |= requirements.extras
        elif source.script:
            extras |= script_extras(source.script)
        if file or source.base_image:
            files.update(_project_files(requirements, source))
        known = tomllib.loads(_build_file("pyproject.toml"))["project"]["optional-dependencies"]
        usable = known.keys() - {"dev"}  # which needs Hearsay itself
        folder = source.base / FOLDER / (source.out.stem if source.out else "compose")
        added = tuple(sorted(extras & usable - _IN_IMAGE))
        return cls(folder, node_image(experiment), files, added, file, source.base_image)

    @property
    def target(self) -> str:
        """The stage of the Dockerfile."""
        if self.base_image:
            return "on-base"
        return "project" if self.requirements else "node"

    @property
    def image(self) -> str:
        """The image with a tag that follows from its contents, so that Compose builds a changed one."""
        digest = sha256(repr((self.extras, self.base_image)).encode())
        for name, content in sorted(self.files.items()):
            digest.update(repr((name, len(content))).encode() + content)
        return f"{self.name}:{'' if self.target == 'node' else 'project-'}{digest.hexdigest()[:12]}"

    def write(self) -> None:
        """Replace the folder of the context; raises BadInput."""
        try:
            if self.folder.is_dir():
                shutil.rmtree(self.folder)
            for name, content in self.files.items():
                (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
                (self.folder / name).write_bytes(content)
            (self.folder.parent / ".gitignore").write_text("*\n", encoding="utf-8")
        except OSError as error:
            raise BadInput(f"{error.filename}: cannot be written ({error.strerror})") from error


def torch_version() -> str:
    """Return the version of torch that the image installs."""
    [pin] = (line for line in _build_file("constraints.txt").splitlines() if line.startswith("torch=="))
    return pin.removeprefix("torch==")


def _find_requirements(experiment: Experiment, source: ComposeInput) -> Path | None:
    """Return the requirements.txt nearest to the script or experiment; built-in devices need none."""
    if source.script:
        scripts = [file.resolve() for _, file in source.script.sources() if file.suffix == ".py"]
        beside = [file.parent for file in scripts[:1] if file.is_relative_to(source.folder)]
        folders = [*beside, source.script.folder.resolve(), source.folder]
    else:
        folders = [source.folder] if custom_components(experiment) else []
    return next((file for folder in folders if (file := folder / REQUIREMENTS).is_file()), None)


@cache
def _build_file(name: str) -> str:
    """Return a file of the source tree that belongs to no package; a wheel has it among its metadata."""
    if IS_CHECKOUT:
        return (PACKAGES / name).read_text(encoding="utf-8")
    text = distribution("hearsay").read_text(f"extra_metadata/{name}")
    if text is None:
        raise BadInput(f"this installation of Hearsay lacks {name}; install it again, or use --no-build")
    return text


def _hearsay_files() -> Iterator[tuple[str, bytes]]:
    """Yield the files from which the Dockerfile builds Hearsay, by their paths in the source tree."""
    wheel = tomllib.loads(_build_file("pyproject.toml"))["tool"]["hatch"]["build"]["targets"]["wheel"]
    for name in wheel["extra-metadata"]:
        yield name, _build_file(name).encode()
    for folder, patterns in _SOURCES.items():
        for file in (one for pattern in patterns for one in folder.glob(pattern)):
            inner = file.relative_to(folder)
            if file.is_file() and _LEFT_OUT.isdisjoint(inner.parts[:-1]):
                yield f"{folder.name}/{inner.as_posix()}", file.read_bytes()


def _project_files(requirements: Requirements, source: ComposeInput) -> Iterator[tuple[str, bytes]]:
    """Yield the files that docker/install-project.sh and docker/on_base.py read; raises BadInput."""
    lines = ["--constraint constraints.txt", *requirements.lines]
    yield "project/requirements.txt", "\n".join([*lines, ""]).encode()
    yield "project/constraints.txt", "\n".join([*requirements.constraints, ""]).encode()
    if source.base_image:
        yield "project/torch.txt", "\n".join([*requirements.torch_lines, ""]).encode()
    mounted = sorted(file for file in requirements.sources if file.is_relative_to(source.folder))
    try:
        yield from ((f"project/{name}", file.read_bytes()) for name, file in requirements.copies.items())
        hashes = {in_container(file, source): fingerprint(file) for file in mounted}
    except OSError as error:
        raise BadInput(f"{error.filename}: cannot be read ({error.strerror})") from error
    yield f"project/{INSTALLED_FROM.name}", json.dumps(hashes).encode()
