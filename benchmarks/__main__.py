"""Runs the benchmarks in turn, and lists their missed goals, regressions and failures: `make bench`.

Only regressions against the checkout of `--beside`, and programs that cannot measure, give the exit code 1.
"""

import argparse
import subprocess
import sys
from collections.abc import Sequence

from benchmarks.support.checkouts import add_beside
from benchmarks.support.goals import FAILED, FAULTS, MISSED
from coordinator.control.interrupt import Interrupt
from protocol.errors import EXIT_SIGNAL

COMPARING = ("calls", "large_models", "startup", "exchange", "rounds")
"""The programs that look for regressions with `--beside`."""
PROGRAMS = (
    *COMPARING,
    *("channel", "compose", "flower", "arq", "analog", "consensus", "averaging", "planning", "language"),
    *("lora", "data", "coordinator", "devices", "strangers", "rotation", "two_bits", "moving", "policy"),
    *("page", "scripts", "peers", "workers", "metered", "checks", "memory", "diloco", "secure_sum"),
    *("studies", "paced", "cross_device", "private_step", "commands"),
)
ON_REQUEST = ("networks", "gpu")
"""The first needs root and a program that is not part of the repository, and the second a GPU."""


def main() -> None:
    """Run the programs; exit with 1 if one finds a regression or cannot measure."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("programs", nargs="*", metavar="PROGRAM", help=f"(default: {' '.join(PROGRAMS)})")
    add_beside(parser, ", ".join(COMPARING))
    args = parser.parse_args()
    names = args.programs or PROGRAMS
    known = (*PROGRAMS, *ON_REQUEST)
    if unknown := [name for name in names if name not in known]:
        parser.error(f"{unknown[0]}: no such program; there are {', '.join(known)}")
    commands = [[f"benchmarks.{name}"] for name in names]
    compared = [command for name, command in zip(names, commands, strict=True) if name in COMPARING]
    if args.beside and compared:
        for command in compared:
            command.append(f"--beside={args.beside}")
    else:
        print(f"no regression can be found: that needs --beside, and one of {', '.join(COMPARING)}")
    sys.exit(run_all(commands))


def run_all(commands: Sequence[Sequence[str]]) -> int:
    """Run modules with their arguments, and list their faults; return the exit code."""
    faults = []
    with Interrupt.caught() as interrupt:  # Ctrl-C also reaches the program, which needs time to clean up
        for module, *arguments in commands:
            print("\n== python -m", module, *arguments, flush=True)
            faults += _faults_of(module, arguments)
            if interrupt.count:
                break
    misses = [line for line in faults if line.startswith(MISSED)]
    failures = [line for line in faults if not line.startswith(MISSED)]
    print(f"\n== missed goals: {len(misses)}", *misses, sep="\n")
    print(f"\n== regressions and failures: {len(failures)}", *failures, sep="\n")
    return EXIT_SIGNAL + interrupt.number if interrupt.count else int(bool(failures))


def _faults_of(module: str, arguments: Sequence[str]) -> list[str]:
    """Run a program and pass its output on; return the lines of its faults, and why it failed if it did."""
    faults = []
    last = ""
    has_crashed = False
    with subprocess.Popen(
        [sys.executable, "-u", "-m", module, *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    ) as process:
        for line in process.stdout or ():
            print(line, end="", flush=True)
            last = line.strip() or last
            if line.startswith(FAULTS):
                verdict, _, what = last.partition(" ")
                faults.append(f"{verdict} {module}: {what}")
            elif faults and line.startswith("Traceback"):  # its exit code is 1, like that of a miss
                has_crashed = True
    is_explained = process.returncode == 1 and faults and not has_crashed
    if process.returncode and not is_explained:
        faults.append(f"{FAILED}{module}: {last or f'exit code {process.returncode}'}")
    return faults


if __name__ == "__main__":
    main()
