"""Builds the library and the table of operator rules, once for each version of their sources and of torch."""

import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import distribution
from pathlib import Path

import yaml

from tests.support import ROOT
from tests.tools.host_cuda import LIBRARY, RULES

CACHE = ROOT / ".venv" / "host-cuda"
SOURCES = Path(__file__).parent / "native"
COMPILE_WALL_S = 900


class BuildError(Exception):
    """The tool cannot be built on this host."""


def cached_build() -> Path:
    """Return the folder of the build, after making it if it is missing. Raises BuildError."""
    torch = distribution("torch")
    packages = Path(torch.locate_file(""))
    if sys.platform != "linux":
        raise BuildError(f"needs Linux, not {sys.platform}")
    digest = hashlib.sha256(f"{torch.version} {packages}".encode())
    for file in (Path(__file__), *sorted(SOURCES.iterdir())):
        digest.update(file.read_bytes())
    build = CACHE / digest.hexdigest()[:16]
    if not build.exists():
        _build(build, packages)
    return build


def _build(build: Path, packages: Path) -> None:
    """Make a build under another name first, so that an interrupted one is never taken for complete."""
    compiler = os.environ.get("CXX", "g++")
    if not shutil.which(compiler):
        raise BuildError(f"the compiler {compiler} is missing; install g++, or name another one in CXX")
    sys.stderr.write(f"host CUDA: building {build}\n")
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
        draft = Path(scratch, "draft")
        draft.mkdir()
        _compile_library(compiler, packages / "torch", draft / LIBRARY)
        declarations = packages / "torchgen/packaged/ATen/native/native_functions.yaml"
        (draft / RULES).write_text(json.dumps(operator_rules(declarations)))
        if not build.exists():  # another process may have been faster
            draft.rename(build)


def _compile_library(compiler: str, torch: Path, library: Path) -> None:
    def run(*arguments: object) -> None:
        done = subprocess.run([compiler, *map(str, arguments)], timeout=COMPILE_WALL_S, check=False)
        if done.returncode:
            raise BuildError(f"{compiler} failed; the tool needs the version of torch in constraints.txt")

    def compile_source(source: Path) -> Path:
        output = library.with_name(f"{source.stem}.o")
        run("-std=c++20", "-O1", "-Wall", "-fPIC", "-isystem", torch / "include", "-c", source, "-o", output)
        return output

    with ThreadPoolExecutor() as pool:
        objects = list(pool.map(compile_source, SOURCES.glob("*.cpp")))
    folder = torch / "lib"
    # libtorch loads the libraries of a CUDA build. They must come first, since the last registration counts.
    needed = ("-Wl,--no-as-needed", "-lc10", "-ltorch_cpu", "-ltorch")
    run("-shared", *objects, f"-L{folder}", f"-Wl,-rpath,{folder}", *needed, "-o", library)


def operator_rules(declarations: Path) -> dict[str, list[str]]:
    """Return the operators for which CUDA has further rules, according to torch's own declarations.

    `cpu_only` operators have no CUDA kernel. For `strict` ones, torch generates a device check that refuses
    even a host tensor without dimensions, which other operators take as a number.
    """
    rules: dict[str, list[str]] = {"cpu_only": [], "strict": []}
    for operator in yaml.load(declarations.read_text(), yaml.CSafeLoader):
        name = "aten::" + operator["func"].partition("(")[0]
        backends = {key.strip() for keys in operator.get("dispatch", ()) for key in keys.split(",")}
        is_composite = any(backend.startswith("Composite") for backend in backends)
        if "CUDA" in backends:
            if not operator.get("structured") and operator.get("device_check") != "NoCheck":
                rules["strict"].append(name)
        elif "CPU" in backends and not is_composite:
            rules["cpu_only"].append(name)
    return rules
