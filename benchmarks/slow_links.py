"""The figures of docs/slow-links.md: `python -m benchmarks.slow_links --out DIR`.

Three sites fine-tune DistilGPT2 on Shakespeare, on Python's documentation and on Python code. `loss` trains
over loopback, and scores the exported models with transformers. `time` runs three rounds on hosts made of
network namespaces, which need iproute2 and no root. Results are kept, so the next call adds the missing ones.
"""
# The hosts are those of the tests, which have no annotations.
# mypy: disable-error-code="no-untyped-call, union-attr"

import argparse
import inspect
import json
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from math import log
from pathlib import Path
from statistics import fmean
from tempfile import TemporaryDirectory

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer

import hearsay
from benchmarks.support.goals import Goal, judge
from coordinator.results.log.event_log import read_events
from hearsay.settings import Settings
from node.workloads.language.text import fetch_shakespeare, python_documents, shakespeare
from protocol.wire.messages.from_device import Report
from tests.support.hosts import Machine, Network

ARMS: dict[str, Settings] = {
    "diloco": {"method": "diloco", "aggregation.outer_rate": 0.7, "aggregation.outer_momentum": 0.5},
    "sparseloco": {"method": "sparseloco", "aggregation.outer_rate": 2.0},
    "isolated": {"method": "dpsgd", "aggregation.kind": "none", "devices": 1},
}
COMMON: Settings = {"data.max_test_samples": 1, "runtime.checkpoint_every": 0, "runtime.join_wall_s": 900}
FILE, HEARSAY = "slow-links.toml", (sys.executable, "-P", "-m", "coordinator")
TRAIN_CHARS, TEST_CHARS, WINDOW_CHARS, RATE_BITS_PER_S = 60_000, 30_000, 384, 20_000_000


def main() -> None:
    """Print the figures of each arm; exit with 1 if a goal is missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.slow_links", description=__doc__)
    parser.add_argument("--loss", nargs="*", choices=ARMS, default=list(ARMS), help="(default: all)")
    parser.add_argument("--time", nargs="*", choices=ARMS, default=["diloco", "sparseloco"])
    parser.add_argument("--out", type=Path, metavar="DIR", required=True, help="the folder of the results")
    args = parser.parse_args()
    losses = {arm: _kept(args.out / f"loss-{arm}.json", _losses, ARMS[arm]) for arm in args.loss}
    times = {arm: _kept(args.out / f"time-{arm}.json", _exchanges_wall_s, ARMS[arm]) for arm in args.time}
    goals = []
    if losses.keys() == ARMS.keys():
        isolated, diloco, sparse = (
            min(loss for arm, loss in losses.items() if arm.startswith(method))
            for method in ("isolated", "diloco", "sparseloco")
        )
        goals.append(
            Goal("share of DiLoCo's gain", (isolated - sparse) / (isolated - diloco), 0.8, at_least=True)
        )
    if times.keys() >= {"diloco", "sparseloco"}:
        goals.append(Goal("exchange over DiLoCo's", times["sparseloco"] / times["diloco"], 1 / 40))
    judge(goals)


def _kept(file: Path, measure: Callable[[Path, Settings], list[float]], settings: Settings) -> float:
    """Print the figures in a file, and return their mean; they are measured if the file is missing."""
    if not file.exists():
        file.parent.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(dir=file.parent.absolute()) as name:
            Path(name, FILE).write_text(Path(__file__).with_name(FILE).read_text())
            for site, text in enumerate(_texts()):
                Path(name, f"site-{site}.txt").write_text(text[:TRAIN_CHARS])
            file.write_text(json.dumps(measure(Path(name), {**COMMON, **settings})))
    figures = json.loads(file.read_text())
    print(f"{file.stem}: mean {fmean(figures):.3f} of", *(f"{one:.3f}" for one in figures), flush=True)
    return fmean(figures)


def _texts() -> list[str]:
    fetch_shakespeare()
    documentation = " ".join(" ".join(python_documents().values()).split())
    # GPT-2 spends a token on each space of an indentation.
    return [shakespeare().read_text(), documentation, inspect.getsource(argparse).replace("    ", "\t")]


def _losses(folder: Path, settings: Settings) -> list[float]:
    """Return the bits per byte of each distinct model on the held-out text of each site."""
    losses: list[float] = []
    for site in ("0", "1", "2") if "devices" in settings else ("{device}",):  # isolated sites take turns
        files = {"data.file": str(folder / f"site-{site}.txt"), "runtime.site_files": "coordinator"}
        run = hearsay.run(
            folder / FILE, {**settings, **files}, out=folder / f"run-{len(losses)}", progress=False
        )
        print("consensus distance", run.summary.consensus_distance, *run.summary.warnings)
        exported = run.save_model(folder / f"model-{len(losses)}", 0)
        model, tokenizer = (
            AutoModelForCausalLM.from_pretrained(exported),
            AutoTokenizer.from_pretrained(exported),
        )
        for text in _texts():
            held_out, nats = text[TRAIN_CHARS:][:TEST_CHARS], 0.0
            windows = [held_out[len(held_out) * k // 12 :][:WINDOW_CHARS] for k in range(12)]
            for window in windows:
                tokens = tokenizer(tokenizer.bos_token + window, return_tensors="pt").input_ids
                with torch.no_grad():
                    nats += float(model(tokens, labels=tokens).loss) * (tokens.numel() - 1)
            losses.append(nats / len("".join(windows).encode()) / log(2))
    return losses


def _exchanges_wall_s(folder: Path, settings: Settings) -> list[float]:
    """Return for three rounds the mean time that a site spends outside its local steps."""
    short = {**settings, "rounds": 3, "transport.shared_memory": "false"}  # which would bypass the links
    short["training.local_steps"] = int(settings["method"] == "sparseloco")  # only its time depends on values
    short["training.optimiser"] = "sgd"  # it saves memory, since all sites share this host
    changes = [f"--set={name}={value}" for name, value in short.items()]
    with ExitStack() as stack:
        network = Network(stack, folder)
        centre = Machine(network, "centre")
        commands = {centre: ["run", FILE, "--out=run", "--no-figure", *changes]}
        for n in range(3):
            site = Machine(network, f"site{n}", rate_bits_per_s=RATE_BITS_PER_S)
            commands[site] = ["join", f"slow-links.invitations/device-{n}.invitation", f"--folder=site-{n}"]
        subprocess.run([*HEARSAY, "invite", FILE, f"--address={centre.address}:7470"], cwd=folder, check=True)
        processes = []
        for machine, command in commands.items():
            stack.enter_context(machine.running)
            machine.switch_on()
            processes.append(subprocess.Popen(machine.host.command("env", "-C", folder, *HEARSAY, *command)))
            stack.callback(stack.enter_context(processes[-1]).kill)
        if processes[0].wait():
            raise SystemExit("the run has failed")
    reports = [event for event in read_events(folder / "run") if isinstance(event, Report)]
    for report in reports:
        print(report.round, report.device, report.wall_s, report.bytes_sent, report.stages_wall_s)
        if any(link.missing for link in report.links.values()) or (
            report.averaged and report.averaged.broken
        ):
            raise SystemExit("frames are missing")
    return [
        fmean(one.wall_s - one.stages_wall_s.train for one in reports if one.round == k) for k in range(3)
    ]


if __name__ == "__main__":
    main()
