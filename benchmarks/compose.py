"""Median round of a compose cluster against a local run: `python -m benchmarks.compose`.

Eight devices with 1.6M parameters gossip over an ideal radio. The images are built from these sources first,
so that both runs have the same code; local wheels come from the folder in PIP_FIND_LINKS.
"""

import argparse
import os
from pathlib import Path

from benchmarks.support.goals import Goal, judge
from benchmarks.support.measuring import latency, measuring
from coordinator.control.interrupt import Interrupt
from hearsay.bench.containers import IMAGES, require_docker
from hearsay.bench.program import output_of
from hearsay.bench.record import over_local
from hearsay.bench.request import Options, parse_request

GOAL = 1.25
"""Largest ratio of the median round in containers to that of the local run."""
BUILD_WALL_S = 3600.0
SOURCES = Path(__file__).parents[1]


def main() -> None:
    """Measure both in turn and print the ratio; exit with 1 if it misses its goal."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.compose", description=__doc__)
    parser.add_argument("--rounds", default="50", help="rounds per run (default: %(default)s)")
    parser.add_argument("--repeats", default="3", help="interleaved repeats (default: %(default)s)")
    parser.add_argument("--no-build", action="store_true", help="use the images that are there")
    args = parser.parse_args()
    with measuring() as (folder, interrupt):
        request = parse_request(Options("8", "1.6M", "zmq", "ideal", args.rounds, args.repeats, compose=True))
        if not args.no_build:
            build_images(interrupt)
        record = latency(request, folder, interrupt)
    judge(
        Goal(f"compose over a local run, {case.case.size}", ratio, GOAL)
        for case in record.cases
        if (ratio := over_local(record, case)) is not None
    )


def build_images(interrupt: Interrupt) -> None:
    """Build both images; raises BadInput without Docker, Interrupted or RunError."""
    require_docker(interrupt)
    command = ["docker", "build", str(SOURCES), f"--file={SOURCES / 'docker' / 'Dockerfile'}"]
    command += ["--build-arg=PIP_INDEX_URL", "--build-arg=TORCH_INDEX"]
    if (wheels := os.environ.get("PIP_FIND_LINKS")) and Path(wheels).is_dir():
        command.append(f"--build-context=wheels={wheels}")
    for image in IMAGES:
        print(f"building {image}", flush=True)
        target = [f"--target={image.removeprefix('hearsay-')}", f"--tag={image}"]
        output_of(f"the build of {image}", [*command, *target], interrupt, timeout_wall_s=BUILD_WALL_S)


if __name__ == "__main__":
    main()
