"""Optional packages: the command that installs an extra, and the error without it."""
# See docs/decisions/project.md#dependencies

import json
import shlex
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from importlib.metadata import PackageNotFoundError, distribution
from importlib.util import find_spec
from pathlib import Path
from urllib.parse import unquote, urlsplit

from protocol.errors import BadInput

NODE_MODULES = (
    "torch",
    "cryptography",
    "pandas",
    "sklearn",
    "scikit-learn",
    "pooch",
    "requests",
    "pyarrow",
    "pylatexenc",
    "python_calamine",
    "imagecodecs",
    "tifffile",
)
"""What the extra `node` adds."""


class NotInstalled(BadInput, ModuleNotFoundError):
    """A package of the extra `node` is missing."""


def install_command(*extras: str) -> str:
    """Return the command that adds extras to this environment, from where Hearsay was installed (PEP 610).

    Hearsay is in no index of packages: by its name alone, pip would find nothing, or a stranger's package.
    """
    origin, installer = {}, ""
    with suppress(PackageNotFoundError, ValueError):
        installed = distribution("hearsay")
        installer = (installed.read_text("INSTALLER") or "").strip()
        origin = json.loads(installed.read_text("direct_url.json") or "{}")
    python, wanted = sys.executable, f"[{','.join(extras)}]" if extras else ""
    pip = (
        ["uv", "pip", "install", "--python", python]
        if installer == "uv"
        else [python, "-m", "pip", "install"]
    )
    url = origin.get("url", "")
    if vcs := origin.get("vcs_info"):
        url = f"{vcs['vcs']}+{url}@{vcs['commit_id']}"
    if url and not url.startswith("file:"):
        return shlex.join([*pip, f"hearsay{wanted} @ {url}"])
    if url and (path := Path(unquote(urlsplit(url).path))).exists():
        editable = ["--editable"] if origin.get("dir_info", {}).get("editable") else []
        return shlex.join([*pip, *editable, f"{path}{wanted}"])
    return f"{shlex.join([*pip, f'.{wanted}'])} in a clone of Hearsay"


def needs(package: str, extra: str) -> str:
    """Return the words for a missing package of an extra."""
    return f"needs {package}, which is not installed; run {install_command(extra)}"


def require_torch() -> None:
    """Raise BadInput if torch is not installed, since devices need it; it is not imported."""
    if find_spec("torch") is None:
        raise BadInput(f"a device {needs('torch', 'node')}")


def require_extra(what: str, extra: str, modules: Iterable[str]) -> None:
    """Raise BadInput if a module of an extra is not installed; none is imported."""
    for module in modules:
        if find_spec(module) is None:
            raise BadInput(f"{what}: {needs(module, extra)}")


def explain_missing(error: Exception) -> str:
    """Return one line if an error is the failed import of a package of the extra `node`, else nothing."""
    name = error.name if isinstance(error, ModuleNotFoundError) else None
    return needs(name, "node") if name and name in NODE_MODULES else ""


@contextmanager
def needing_node() -> Iterator[None]:
    """Raise NotInstalled if the import of a package of the extra `node` fails."""
    try:
        yield
    except ModuleNotFoundError as error:
        if not (line := explain_missing(error)):
            raise
        raise NotInstalled(line, name=error.name) from None
