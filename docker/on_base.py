"""Add the packages of Hearsay and of the project to a user's base image, whose own Python runs this.

They go into the virtual environment /opt/hearsay, which also sees the image's packages. So pip installs only
what is missing or too old, and removes nothing. The image's torch and NumPy are kept.
"""

import os
import re
import shutil
import site
import subprocess
import sys
import tomllib
import venv
from importlib.metadata import PackageNotFoundError, distribution
from importlib.util import find_spec
from pathlib import Path
from stat import S_IXOTH

ENVIRONMENT = Path("/opt/hearsay")
PACKAGES = ENVIRONMENT / "lib" / f"python{sys.version_info.major}.{sys.version_info.minor}" / "site-packages"
PIP = (str(ENVIRONMENT / "bin/python"), "-m", "pip")
PROJECT = Path("/project")
IMAGE = os.environ.get("BASE_IMAGE", "the base image")


def release(version: str) -> tuple[int, ...]:
    """Return major, minor and patch version."""
    return tuple(int(number) for number in re.findall(r"\d+", version)[:3])


def kept_version(name: str, oldest: str) -> str:
    """Return the version of a package in the image, empty without one; exit if it is too old."""
    try:
        found = distribution(name)
    except PackageNotFoundError:
        return ""
    if release(found.version) < release(oldest):
        sys.exit(f"hearsay: {IMAGE} has {name} {found.version}; use a base image with {oldest} or newer")
    if re.match(rf"{re.escape(oldest)}(\.0)?\.?(a|b|rc|dev)", found.version):  # pip ranks it lower
        sys.exit(f"hearsay: {IMAGE} has the preview {name} {found.version}; use a newer base image")
    require_readable(Path(str(found.locate_file(""))))
    return found.version


def require_readable(folder: Path) -> None:
    """Exit unless every user can enter a folder; containers run as the owner of the runs folder."""
    if not all(one.stat().st_mode & S_IXOTH for one in (folder, *folder.parents)):
        sys.exit(f"hearsay: only root can read {folder} in {IMAGE}; install Python and torch below /opt")


def create_environment() -> None:
    """Create the virtual environment. Unlike --system-site-packages, this also works on top of another."""
    require_readable(Path(sys.base_prefix))
    venv.create(ENVIRONMENT, symlinks=True, with_pip=find_spec("pip") is None)
    lines = [f"import site; site.addsitedir({folder!r})\n" for folder in site.getsitepackages()]
    (PACKAGES / "base-image.pth").write_text("".join(lines), encoding="utf-8")


def has_local_torch() -> bool:
    """Say whether the build context `wheels` has a torch for this Python."""
    query = ["index", "versions", "--pre", "--no-index", "--find-links=/wheels", "torch"]
    return subprocess.run([*PIP, *query], capture_output=True).returncode == 0  # noqa: S603


def install(*arguments: str) -> None:
    """Run pip in the environment, without the image's pins, which are for its own set of packages."""
    command = [*PIP, "install", "--find-links=/wheels", *arguments]
    variables = {name: value for name, value in os.environ.items() if name != "PIP_CONSTRAINT"}
    if code := subprocess.call(command, cwd=PROJECT, env=variables):  # noqa: S603
        sys.exit(code)


def main() -> None:
    """Install everything but Hearsay itself; the arguments are further extras of Hearsay."""
    project = tomllib.loads(Path("/lists/pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = ["node", "privacy", *" ".join(sys.argv[1:]).replace(",", " ").split()]
    needed = [*project["dependencies"], *(one for x in extras for one in project["optional-dependencies"][x])]
    oldest = dict(one.split(">=") for one in needed if one.startswith(("torch>=", "numpy>=")))
    kept = {name: version for name in oldest if (version := kept_version(name, oldest[name]))}
    pins = [f"{name}=={version}" for name, version in kept.items()]
    (PROJECT / "kept.txt").write_text("\n".join(pins), encoding="utf-8")
    needed = [one for one in needed if one.partition(">=")[0] not in kept]
    create_environment()

    # Packages such as torchvision must be built for the same CPU or CUDA version as a torch of ours.
    index = os.environ.get("TORCH_INDEX", "")
    options = ["--constraint=kept.txt"]
    if "torch" not in kept:
        torch = f"torch>={oldest['torch']}"
        if has_local_torch():
            install("--no-index", "--no-deps", "--requirement=torch.txt", torch)
        elif index:
            install(f"--index-url={index}", *options, "--requirement=torch.txt", torch)
            options.append(f"--extra-index-url={index}")
        options.append("--requirement=torch.txt")

    # Hearsay comes in the next layer. A package that depends on it must not make pip look for it in an index.
    about = PACKAGES / f"hearsay-{project['version']}.dist-info"
    about.mkdir()
    metadata = f"Metadata-Version: 2.1\nName: hearsay\nVersion: {project['version']}\n"
    (about / "METADATA").write_text(metadata, encoding="utf-8")
    install(*options, "--requirement=requirements.txt", *needed)
    shutil.rmtree(about)
    shutil.copyfile(PROJECT / "installed-from.json", ENVIRONMENT / "installed-from.json")


if __name__ == "__main__":
    main()
