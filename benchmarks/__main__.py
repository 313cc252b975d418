"""Runs the benchmarks in turn, also after a miss, and lists all misses at the end: `make bench`."""

import argparse
import subprocess
import sys
from collections.abc import Sequence

from benchmarks.goals import MISSED
from coordinator.control.interrupt import Interrupt
from hearsay.cli.exits import EXIT_SIGNAL

PROGRAMS = (
    *("channel", "rounds", "compose", "flower", "calls", "startup", "arq", "analog", "consensus"),
    *("averaging", "planning", "language", "lora", "data", "coordinator", "devices", "strangers"),
    *("rotation", "two_bits", "moving", "policy", "page", "networks", "scripts", "peers", "workers"),
    *("metered", "checks", "large_models", "memory", "diloco", "exchange"),
)


def main() -> None:
    """Run the programs; exit with 1 if one misses a goal or cannot measure."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("programs", nargs="*", metavar="PROGRAM", help=f"(default: {' '.join(PROGRAMS)})")
    names = parser.parse_args().programs or PROGRAMS
    if unknown := [name for name in names if name not in PROGRAMS]:
        parser.error(f"{unknown[0]}: no such program; there are {', '.join(PROGRAMS)}")
    sys.exit(run_all([f"benchmarks.{name}" for name in names]))


def run_all(modules: Sequence[str]) -> int:
    """Run modules as programs and list their misses; return the exit code."""
    misses = []
    with Interrupt.caught() as interrupt:  # Ctrl-C also reaches the program, which needs time to clean up
        for module in modules:
            print(f"\n== python -m {module}", flush=True)
            misses += _misses_of(module)
            if interrupt.count:
                break
    print(f"\n== {len(misses) or 'no'} {'miss' if len(misses) == 1 else 'misses'}", *misses, sep="\n")
    return EXIT_SIGNAL + interrupt.number if interrupt.count else int(bool(misses))


def _misses_of(module: str) -> list[str]:
    """Run a program and pass its output on; return its misses, and why it failed if it did."""
    misses, last = [], ""
    with subprocess.Popen(
        [sys.executable, "-u", "-m", module],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    ) as process:
        for line in process.stdout or ():
            print(line, end="", flush=True)
            last = line.strip() or last
            if line.startswith(MISSED):
                misses.append(f"{MISSED}{module}: {last.removeprefix(MISSED)}")
    if process.returncode and not misses:
        return [f"FAILED {module}: {last or f'exit code {process.returncode}'}"]
    return misses


if __name__ == "__main__":
    main()
