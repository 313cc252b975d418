"""Runs a command in which every Python finds two GPUs: `python -m tests.tools.host_cuda COMMAND...`."""

import argparse
import os
from pathlib import Path

from tests.support import ROOT
from tests.tools.host_cuda import BUILD_VARIABLE
from tests.tools.host_cuda.build import BuildError, cached_build

STARTUP = Path(__file__).parent / "startup"


def environment_with(build: Path) -> dict[str, str]:
    """Return the environment variables that activate a build."""
    environment = dict(os.environ)
    environment[BUILD_VARIABLE] = str(build)
    environment.pop("CUDA_VISIBLE_DEVICES", None)  # it refers to the real GPUs of this host
    for name, folders in (("PATH", [STARTUP]), ("PYTHONPATH", [STARTUP, ROOT])):
        entries = [*map(str, folders), os.environ.get(name)]
        environment[name] = os.pathsep.join(filter(None, entries))
    return environment


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.tools.host_cuda", description=__doc__)
    parser.add_argument("program", help="for example pytest, python or hearsay")
    parser.add_argument("arguments", nargs=argparse.REMAINDER, help="the arguments of the program")
    args = parser.parse_args()
    try:
        build = cached_build()
    except BuildError as error:
        parser.exit(2, f"host CUDA: {error}\n")
    try:
        os.execvpe(args.program, [args.program, *args.arguments], environment_with(build))  # noqa: S606
    except OSError as error:
        parser.exit(2, f"host CUDA: cannot start {args.program}: {error.strerror}\n")


if __name__ == "__main__":
    main()
