"""Reads a project's requirements.txt for the image of its containers.

The image has its own torch and Hearsay, so lines that name these are left out. Included files are merged,
and local packages are listed, since a build sees only the files that are copied for it.
"""

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import unquote

from packaging.requirements import InvalidRequirement, Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

from protocol.errors import BadInput
from protocol.host.notes import note
from protocol.host.storage.files import require_small
from protocol.host.storage.text_file import decode_text
from protocol.host.storage.user_folders import expand_home

REQUIREMENTS = "requirements.txt"
_OPTION = re.compile(r"(-[rcef]|--requirement|--constraint|--editable|--find-links)[\s=]*(.+)")
_LONG_OPTIONS = {"-r": "--requirement", "-c": "--constraint", "-e": "--editable", "-f": "--find-links"}
_ARCHIVES = (".whl", ".tar.gz", ".zip")
_PART_OF_TORCH = re.compile(
    r"triton|cuda-(toolkit|bindings)|nvidia-(cu\w+|nccl|nvjitlink|nvshmem|nvtx)(-.+)?"
)
"""Packages that `pip freeze` lists with a CUDA build of torch, which chooses their versions."""
_NOT_OF_A_PACKAGE = re.compile(r"__pycache__|build|runs|\..*|.*\.egg-info")


@dataclass
class Requirements:
    """The packages that a project adds to the image.

    Attributes:
        file: The user's requirements.txt.
        torch_version: The version of torch in the image; empty with a base image of the user.
        lines: The lines for pip, whose paths are those of the copies.
        constraints: The lines of the constraint files.
        copies: The local files that the lines need, by the paths of their copies.
        extras: The extras of Hearsay that the file asks for.
        torch_lines: The lines that name a version of torch, for a base image without any.
    """

    file: Path
    torch_version: str
    lines: list[str] = field(default_factory=list)
    constraints: list[str] = field(default_factory=list)
    copies: dict[str, Path] = field(default_factory=dict)
    extras: set[str] = field(default_factory=set)
    torch_lines: list[str] = field(default_factory=list)
    _read: set[tuple[Path, bool]] = field(default_factory=set)
    """The files that were read, and whether as constraints."""
    _num_paths: int = 0

    @classmethod
    def read(cls, file: Path, torch_version: str) -> "Requirements":
        """Read a file with all that it includes; raises BadInput."""
        requirements = cls(file, torch_version)
        requirements._include(file, requirements.lines)
        return requirements

    @property
    def sources(self) -> set[Path]:
        """All files of the user that determine the packages."""
        return {*(file for file, _ in self._read), *(file.resolve() for file in self.copies.values())}

    def _include(self, file: Path, lines: list[str]) -> None:
        role = file.resolve(), lines is self.constraints
        if role in self._read:
            return
        self._read.add(role)
        for number, line in _logical_lines(file):
            place = f"{file}, line {number}"
            found = _OPTION.fullmatch(line)
            option = _LONG_OPTIONS.get(found[1], found[1]) if found else ""
            value = found[2].strip("'\"") if found else line
            is_remote = "://" in value and not value.startswith("file:")
            if option in ("--requirement", "--constraint") and not is_remote:
                self._include(file.parent / value, self.constraints if option == "--constraint" else lines)
            elif option == "--find-links" and not is_remote:
                folder = _local_path(value, file.parent)
                lines.append(f"{option} {self._copy(folder, place, only_archives=True)}")
            elif option == "--editable":  # it would point into the build, so it is installed as a copy
                lines.extend(self._package(value if "/" in value or value == "." else f"./{value}", place))
            elif not line.startswith("-"):
                lines.extend(self._package(line, place))
            elif "download.pytorch.org" in line:
                note(f"warning: {place}: {line} is ignored; TORCH_INDEX selects the build of torch")
            else:
                lines.append(line)

    def _package(self, line: str, place: str) -> list[str]:
        """Return the line that installs a package in the image; none if the image has the package."""
        text, separator, options = line.partition(" --")
        requirement = _parse(text, place)
        location = (requirement.url or "") if requirement else text.partition(";")[0].strip()
        name = canonicalize_name(requirement.name) if requirement else _name_in(location, self.file.parent)
        if name == "hearsay":
            named = re.search(r"\[(.*?)\]", text)
            self.extras.update(re.findall(r"[\w-]+", named[1]) if named else ())
            return []
        if name == "torch":
            self._note_torch(requirement, f"{place}: {text}")
            return []
        if _PART_OF_TORCH.fullmatch(name):
            note(f"note: {self.file}: CUDA libraries and Triton are left out; they come with torch")
            return []
        if not location or ("://" in location and not location.startswith("file:")):
            return [line]
        location, bracket, extras = location.partition("[")
        path = _local_path(location, self.file.parent)
        if self.file.resolve().is_relative_to(path.resolve()):
            note(
                f"warning: {place}: {text} is not installed, since the containers mount the project; list "
                "its dependencies, or a wheel of it"
            )
            return []
        marker = "".join(text.partition(";")[1:])
        return [f"{self._copy(path, place)}{bracket}{extras}{marker}{separator}{options}"]

    def _note_torch(self, requirement: Requirement | None, what: str) -> None:
        wanted = None
        if requirement and not requirement.url:
            # A suffix such as +cpu names the build, which TORCH_INDEX selects.
            wanted = re.sub(r"\+[\w.]+", "", str(requirement.specifier))
        if self.torch_version:
            if wanted is None or self.torch_version not in SpecifierSet(wanted):
                note(f"warning: {what} is ignored; the image keeps torch {self.torch_version}")
        elif wanted is None:
            note(f"warning: {what} is ignored; install it in the base image")
        elif requirement and wanted:
            marker = f"; {requirement.marker}" if requirement.marker else ""
            self.torch_lines.append(f"torch{wanted}{marker}")
            note(f"note: {what} applies only if the base image has no torch")

    def _copy(self, path: Path, place: str, *, only_archives: bool = False) -> str:
        """Note the files of a local package or of a folder of packages; return its path in the build."""
        if not path.exists():
            raise BadInput(f"{place}: there is no {path}; correct the path, or name a package")
        copy = f"local/{self._num_paths}"
        self._num_paths += 1
        if path.is_file():
            self.copies[f"{copy}/{path.name}"] = path
            return f"./{copy}/{path.name}"
        files = (one for one in path.iterdir() if one.name.endswith(_ARCHIVES))
        for file in files if only_archives else _files_of_package(path):
            self.copies[f"{copy}/{file.relative_to(path).as_posix()}"] = file
        return f"./{copy}"


def _files_of_package(folder: Path) -> Iterator[Path]:
    """Yield the files in a folder, without hidden folders and those that tools generate."""
    for parent, folders, files in os.walk(folder):
        folders[:] = [name for name in folders if not _NOT_OF_A_PACKAGE.fullmatch(name)]
        yield from (Path(parent, name) for name in files)


def _logical_lines(file: Path) -> Iterator[tuple[int, str]]:
    """Yield number and text of the lines, without comments and with continuations joined, as pip does."""
    require_small(file, "name a list of packages")
    try:
        text, _ = decode_text(file.read_bytes(), str(file))
    except OSError as error:
        raise BadInput(f"{file}: cannot be read ({error.strerror}); correct its name") from error
    begun = ""
    for number, line in enumerate([*text.splitlines(), ""], start=1):
        line = begun + re.sub(r"(^|\s)#.*", "", line)
        begun = line[:-1] if line.endswith("\\") else ""
        if not begun and line.strip():
            yield number, " ".join(line.split())


def _parse(text: str, place: str) -> Requirement | None:
    """Return a requirement that begins with a name; None for a path or a URL. Raises BadInput."""
    if text.partition(";")[0].rstrip().endswith(_ARCHIVES) and "@" not in text:
        return None
    try:
        return Requirement(text)
    except InvalidRequirement as error:
        if "/" in text or text.startswith("."):
            return None
        raise BadInput(f"{place}: {text} is not a requirement; write NAME or NAME==VERSION") from error


def _name_in(location: str, folder: Path) -> str:
    """Return the name of the package at a path or a URL, as far as it shows without a build."""
    if egg := re.search(r"[#&]egg=([\w.-]+)", location):
        return canonicalize_name(egg[1])
    location = location.partition("[")[0].rstrip("/")
    if "://" not in location and (_local_path(location, folder) / "hearsay" / "peer.py").is_file():
        return "hearsay"
    return canonicalize_name(re.split(r"-\d|\.git\b|@", location.rpartition("/")[2])[0])


def _local_path(location: str, folder: Path) -> Path:
    path = unquote(re.sub(r"^file:(//)?", "", location)) if location.startswith("file:") else location
    return folder / expand_home(os.path.expandvars(path), REQUIREMENTS)
