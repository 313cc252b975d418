"""Runs an experiment with the sources of any checkout, so that two versions can be measured in turns."""

import argparse
import json
import os
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType
from typing import Any

import tomli_w

from benchmarks.support.runs import RUN_WALL_S
from coordinator.control.interrupt import Interrupt
from hearsay.bench.cases import WARMUP_ROUNDS
from hearsay.bench.program import output_of
from protocol.experiment.files.custom_options import Table

THIS_CHECKOUT = Path(__file__).resolve().parents[2]


def parse_checkout(text: str) -> Path:
    """Return the folder that an option names, if it has the sources of Hearsay."""
    checkout = Path(text).resolve()
    if not (checkout / "coordinator" / "__main__.py").is_file():  # the installed version would run instead
        raise argparse.ArgumentTypeError(f"{text} is not a checkout of Hearsay; name its top folder")
    return checkout


def add_beside(parser: argparse.ArgumentParser, what: str) -> None:
    """Add the option `--beside`, whose help names what it measures."""
    parser.add_argument(
        "--beside", type=parse_checkout, metavar="DIR", help=f"measure {what} in turns with another checkout"
    )


def check_repeats(parser: argparse.ArgumentParser, repeats: int, beside: Path | None) -> None:
    """Refuse a number of repeats that measures nothing, or that shows no noise for a comparison of times."""
    if repeats < 1:
        parser.error("--repeats must be 1 or more")
    if beside and repeats < 2:
        parser.error("--repeats must be 2 or more with --beside, so that the noise can be estimated")


def in_turns[Measured](items: Sequence[Measured], repeats: int) -> Iterator[Measured]:
    """Yield all items for each repeat, every other time in reverse, so that a drift affects them alike."""
    for repeat in range(repeats):
        yield from reversed(items) if repeat % 2 else items


def run_command(
    checkout: Path,
    arguments: Sequence[str],
    interrupt: Interrupt,
    *,
    variables: Mapping[str, str] | None = None,
) -> None:
    """Run a command of `hearsay` with the sources of a checkout; raises Interrupted or RunError."""
    command = [sys.executable, "-P", "-m", "coordinator", *arguments]
    environment = os.environ | {"PYTHONPATH": str(checkout)} | dict(variables or {})
    output_of(f"the run of {checkout}", command, interrupt, timeout_wall_s=RUN_WALL_S, variables=environment)


@contextmanager
def finished_run(
    checkout: Path, table: Table, interrupt: Interrupt, *, probe: ModuleType | None = None, options: str = ""
) -> Iterator[Path]:
    """Run an experiment, and yield a temporary folder that has the run folder as `run`.

    Args:
        checkout: The sources that run.
        table: The settings of the experiment.
        interrupt: Ends the run early, with Interrupted. A failure raises RunError.
        probe: A module that Python loads as `sitecustomize`. It may write files into its own folder.
        options: The value of the environment variable that the probe names as its `VARIABLE`.
    """
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        file = folder / "benchmark.toml"
        file.write_text(tomli_w.dumps(table), encoding="utf-8")
        variables = {}
        if probe:
            (folder / "sitecustomize.py").symlink_to(str(probe.__file__))
            variables = {"PYTHONPATH": f"{folder}{os.pathsep}{checkout}", probe.VARIABLE: options}
        arguments = ["run", str(file), "--no-figure", "--json", f"--out={folder / 'run'}"]
        run_command(checkout, arguments, interrupt, variables=variables)
        yield folder


def reports_after_warm_up(folder: Path) -> list[dict[str, Any]]:
    """Return the reports in the folder of `finished_run` as JSON, since any release may have written them."""
    events = map(json.loads, (folder / "run" / "events.jsonl").read_bytes().splitlines())
    return [event for event in events if event["kind"] == "report" and event["round"] >= WARMUP_ROUNDS]
