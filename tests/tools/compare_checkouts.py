"""Compare what two checkouts compute: python tests/tools/compare_checkouts.py OLD NEW [WORD ...].

For a change that must not change results. Both run the same experiments, over every way to average, radio,
transport, codec and adaptive step; final parameters, summaries and events have to be equal, bit for bit.
Both also continue from the checkpoints of OLD. Fields and metrics that only NEW has, and changed warnings,
are named and not compared. With words, only the experiments whose names contain one of them run.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from safetensors.numpy import load_file

from protocol.stored.formats.settings import FIRST_RELEASE, RENAMED_KEYS

COMMON = {
    "devices": 5,
    "rounds": 5,
    "data.partition": "dirichlet",
    "data.max_samples": 600,
    "data.max_test_samples": 100,
    "model.kind": "mlp",
    "model.hidden": [16],
    "training.local_steps": 3,
    "graph.kind": "ring",
}
POWER = {"radio.tx_power_dbm": 5}
"""For every radio that can lose something; others refuse the setting."""
ADAPTIVE = {"training.local_steps": "adaptive", "theory.smoothness": 5, "theory.gradient_variance": 1}
ADAPTIVE |= {"theory.heterogeneity": 1, "theory.initial_gap": 2, "budget.run_joules": 2.0}
ARQ = {"radio.arq": "selective_repeat"}
LARGE = {"model.hidden": [2000]}
"""A model whose payloads lie in shared memory, also in four chunks."""
BUCKETS = LARGE | {"radio.kind": "ideal", "transport.bucket_bytes": 2**16}
STORED = Path(__file__).resolve().parents[1] / "releases/stored/format4"
SCRIPT = {"devices": 3, "training.loop": "script", "training.local_steps": 2}
PEERS = {"devices": 2, "radio.kind": "ideal"}

EXPERIMENTS: dict[str, dict[str, object]] = {
    "gossip": {},
    "ideal, two gossip steps, damped": {
        "radio.kind": "ideal",
        "aggregation.gossip_steps": 2,
        "aggregation.step": 0.7,
        "aggregation.step_decay_rounds": 3,
    },
    "retransmissions, one by one, int8": ARQ
    | {"radio.cast": "unicast", "codec.kind": "int8", "radio.coherence_packets": 2},
    "accepted bit errors, float16, asymmetric": {
        "radio.bad_packets": "accept",
        "codec.kind": "float16",
        "radio.symmetric": False,
        "radio.tx_power_dbm": -5,
    },
    "adaptive rates, mobile devices": ARQ
    | {"radio.rate": "adaptive", "mobility.kind": "random_waypoint", "radio.doppler_hz": 10},
    "analog sums of models": {"radio.kind": "analog"},
    "analog differences with refreshes": ARQ
    | {
        "radio.kind": "analog",
        "radio.modulation": "bpsk",
        "radio.analog.superposition": "orthogonal",
        "radio.analog.payload": "differences",
        "radio.analog.refresh_rounds": 2,
    },
    "tree": ARQ | {"aggregation.kind": "tree", "aggregation.epoch_rounds": 2, "aggregation.chunks": 3},
    "tree in bundles, with losses": {"aggregation.kind": "tree", "aggregation.epoch_rounds": 2, "rounds": 12},
    "tree in bundles, ideal": LARGE | {"aggregation.kind": "tree", "radio.kind": "ideal"},
    "few bit errors, plain SGD": {
        "radio.fading": "none",
        "radio.snr": "given",
        "radio.snr_db": 12,
        "rounds": 12,
    },
    "ring, int8": ARQ | {"aggregation.kind": "ring", "codec.kind": "int8"},
    "cheapest scheme, adaptive": ARQ | ADAPTIVE | {"aggregation.kind": "auto"},
    "adaptive gossip, a device leaves": ADAPTIVE | {"budget.joules": [1, 1, 0.08, 1, 1]},
    "older parameters count": {
        "aggregation.staleness_rounds": 2,
        "radio.symmetric": False,
        "device.cpu_hz": [1e9, 1e9, 2e8, 1e9, 1e9],
    },
    "isolated": {"aggregation.kind": "none"},
    "gloo": {"transport.kind": "gloo"} | ARQ,
    "memory": {"transport.kind": "memory"} | ARQ,
    "paced": {"runtime.clock": "paced", "runtime.time_scale": 0.1},
    "large model, gossip": LARGE | ARQ,
    "large model, older parameters count": LARGE
    | {"aggregation.staleness_rounds": 2, "radio.symmetric": False},
    "large model, tree": LARGE | ARQ | {"aggregation.kind": "tree", "aggregation.chunks": 4},
    "server with sampling and control variates": {"method": "scaffold", "aggregation.participation": 0.6},
    "server with Adam": {"method": "fedadam"},
    "server with a buffer": {"method": "fedbuff", "device.cpu_hz": [1e9, 1e9, 2e8, 1e9, 1e9]},
    "servers of clusters": {"method": "hierfavg", "aggregation.cluster_rounds": 2},
    "policy with a memory": {
        "policy.kind": f"{STORED}/policy/run/turns.py:decide",
        "training.local_steps": 8,
    },
    "compressed differences, two bits": {"method": "two_bits"},
    "compressed differences, top-k": {"method": "choco"},
    "changing graph, push-sum": {"method": "push_sum", "graph.kind": "random_neighbours"},
    "compressed tree": {"codec.kind": "rotated", "aggregation.kind": "tree", "aggregation.epoch_rounds": 2},
    "compressed server": {"codec.kind": "rotated", "method": "fedavg"},
    "small ring, ideal": {"radio.kind": "ideal", "aggregation.kind": "ring"},
    "buckets, gossip over gloo": BUCKETS | {"transport.kind": "gloo"},
    "buckets, ring": BUCKETS
    | {"aggregation.kind": "ring", "aggregation.epoch_rounds": 2, "codec.kind": "int8"},
    "buckets, server": BUCKETS | {"method": "scaffold"},
    "buckets, SparseLoCo": BUCKETS | {"method": "sparseloco", "graph.kind": "complete"},
    "overlap, final average": {
        "radio.kind": "ideal",
        "aggregation.overlap_steps": 2,
        "aggregation.final_average": True,
    },
    "early stopping": {
        "radio.kind": "ideal",
        "rounds": 12,
        "training.learning_rate": 1.0,
        "validation.fraction": 0.2,
        "validation.patience_rounds": 1,
    },
    "privacy": {"devices": 3, "privacy.noise_multiplier": 1.0},
    "mean model": {"training.evaluate": "mean", "training.evaluate_every": 2},
    "script": SCRIPT,
    "without a coordinator": PEERS,
}

TEXTS = {"reason", "why_early"}
WALL = ("run_id", "run_dir", "wall_s", "startup_wall_s", "round_wall_s_p50", "round_wall_s_p95", "pids")
WALL += ("devices_per_process",)
OF_THE_HOST = {*WALL, *TEXTS, "addresses", "stages_wall_s", "evaluation_wall_s", "deadlines_missed"}
OF_THE_HOST |= {"train_wall_s", "wait_wall_s"}  # of the summary of sites
RENAMED_FIELDS = {"pilot": "calibration", "heard": "links", "spent": "cost", "scheme": "of"}
RENAMED_FIELDS |= {"radio": "of", "aggregation": "of"}  # of `started` and of `scheduled`
KNOWS_NEW_KEYS = "protocol/experiment/**/explain.py"
"""A file that checkouts with the new keys have."""
UNORDERED = {"bytes_sent"}
"""Where devices do not wait for each other: how often one tells how late it is depends on the host."""


def main() -> int:
    """Run all experiments in both checkouts; return 1 if anything differs."""
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    checkouts = [Path(argument).resolve() for argument in sys.argv[1:3]]
    for checkout in checkouts:
        if not (checkout / "coordinator").is_dir():
            sys.exit(f"{checkout}: is no checkout")  # an installed one would run instead
    failed, added = False, set[str]()
    for name, changes in EXPERIMENTS.items():
        if not any(word in name for word in sys.argv[3:] or [""]):
            continue
        with tempfile.TemporaryDirectory() as folder:
            for title, (old, new) in pairs(checkouts, changes, Path(folder)):
                before, now = (set(one["summary"].pop("warnings", ())) for one in (old, new))
                found = differences(old, new, added)
                sys.stdout.write(
                    f"{name}{title}: {'differs in ' + ', '.join(found) if found else 'the same'}\n"
                )
                for warning in sorted(before ^ now):
                    sys.stdout.write(f"  {'new' if warning in now else 'former'} warning: {warning}\n")
                sys.stdout.flush()
                failed = failed or bool(found)
    sys.stdout.write(f"new fields: {', '.join(sorted(added)) or 'none'}\n")
    return int(failed)


def pairs(
    checkouts: list[Path], settings: dict[str, object], folder: Path
) -> Iterator[tuple[str, list[dict]]]:
    """Yield the results of both checkouts: from the start, then from the checkpoints of the old one."""
    yield "", [run(one, settings, folder / str(k) / "run") for k, one in enumerate(checkouts)]
    if settings is SCRIPT or any(folder.glob("0/run/checkpoints/*")):
        copies = [shutil.copytree(folder / "0", folder / f"resumed-{k}") for k in range(2)]
        yield ", resumed", [resume(one, settings, copies[k] / "run") for k, one in enumerate(checkouts)]


def differences(old: dict, new: dict, added: set[str]) -> list[str]:
    """Return the files and fields in which two results differ; collect the fields that only new has."""
    records = [
        [dict(leaves(one, (one.get("kind", "summary"),))) for one in (result["summary"], *result["events"])]
        for result in (old, new)
    ]
    known, present = ({field(path) for one in side for path in one} for side in records)
    added |= present - known
    was, now = (
        Counter(
            filter(None, (frozenset(item for item in one.items() if field(item[0]) in known) for one in side))
        )
        for side in records
    )
    fields = {field(path) for path, _ in set().union(*(was - now)) ^ set().union(*(now - was))}
    files = [key for key in old | new if key not in ("summary", "events") and old.get(key) != new.get(key)]
    return files + (sorted(fields) or ["events"] * (was != now))


def leaves(value: object, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield each value in nested records with its path, except warnings."""
    if isinstance(value, dict | list) and value:
        for key, inner in value.items() if isinstance(value, dict) else enumerate(value):
            if key != "warnings":
                yield from leaves(inner, (*path, str(key)))
    else:
        yield path, json.dumps(value)


def field(path: tuple[str, ...]) -> str:
    """Return a path without numbers of devices and positions: a further one of these is no new field."""
    return ".".join(one for one in path if not one.isdecimal())


def hearsay(checkout: Path, folder: Path, *arguments: str) -> int:
    """Run a command of a checkout in a folder, and return its exit code."""
    command = [sys.executable, "-P", "-m", "coordinator", *arguments]
    environment = os.environ | {"PYTHONPATH": str(checkout)}
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    if done.returncode not in (0, 1):
        sys.exit(f"{checkout}: {' '.join(command)}\n{done.stderr}")
    return done.returncode


def resume(checkout: Path, settings: dict[str, object], out: Path) -> dict[str, object]:
    """Continue a finished run from its checkpoints."""
    if settings is SCRIPT:  # it finds them in the working folder
        return run(checkout, settings, out.with_name("again"))
    rounds = (COMMON | settings)["rounds"] + 3
    code = hearsay(checkout, out.parent, "resume", out.name, f"--rounds={rounds}", "--no-figure")
    return results(out, code)


def run_peers(checkout: Path, out: Path, *arguments: str) -> int:
    """Run two sites without a coordinator, and merge their folders."""
    peers = "--peer=0=127.0.0.1:27500", "--peer=1=127.0.0.1:27510"
    hearsay(checkout, out.parent, "invite", *arguments, "--no-coordinator", *peers)
    joins = [
        ("join", f"{out.name}.invitations/device-{k}.invitation", f"--folder=site-{k}") for k in range(2)
    ]
    with ThreadPoolExecutor() as pool:
        codes = list(pool.map(lambda join: hearsay(checkout, out.parent, *join), joins))
    return max(*codes, hearsay(checkout, out.parent, "report", "site-0", "site-1", f"--out={out}"))


def run(checkout: Path, settings: dict[str, object], out: Path) -> dict[str, object]:
    """Run an experiment with the code of a checkout; return what has to be equal."""
    out.parent.mkdir(exist_ok=True)
    is_lossless = settings.get("radio.kind") == "ideal" or settings.get("aggregation.kind") == "none"
    common = SCRIPT if settings is SCRIPT else COMMON if is_lossless else COMMON | POWER
    if not any(checkout.glob(KNOWS_NEW_KEYS)):
        common, settings = with_old_keys(common), with_old_keys(settings)
    overrides = [f"--set={key}={json.dumps(value)}" for key, value in settings.items()]
    file = out.with_suffix(".toml")
    # An override of a kind drops what the file says of another one.
    file.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in common.items()))
    if settings is PEERS:
        return results(out, run_peers(checkout, out, file.name, *overrides))
    arguments = file.name, f"--out={out}", "--no-figure", *overrides
    if settings is SCRIPT:
        script = sys.executable, str(STORED / "script/train.py")
        return results(out, hearsay(checkout, out.parent, "launch", *arguments, "--", *script))
    return results(out, hearsay(checkout, out.parent, "run", *arguments))


def results(out: Path, code: int) -> dict[str, object]:
    """Return what has to be equal of a run."""
    unordered = set[str]() if "staleness_rounds = 0" in (out / "experiment.toml").read_text() else UNORDERED
    events = [json.loads(line) for line in (out / "events.jsonl").read_text().splitlines()]
    parameters = {p.name: load_file(p) for p in sorted(out.glob("device-*.safetensors"))}
    return {
        "exit code": code,
        "summary": kept(json.loads((out / "summary.json").read_text()), unordered),
        "events": kept(events, unordered),
        **{
            file: {name: (array.shape, array.tobytes()) for name, array in arrays.items()}
            for file, arrays in parameters.items()
        },
    }


def with_old_keys(settings: dict[str, object]) -> dict[str, object]:
    """Return settings as checkouts from before the renaming want them."""
    old = {new: old for old, new in RENAMED_KEYS[FIRST_RELEASE].items()}
    return {old.get(key, key): "isolated" if value == "none" else value for key, value in settings.items()}


def kept(result: object, unordered: set[str]) -> object:
    """Leave out what depends on the host."""
    if isinstance(result, dict):
        return {
            # Payloads take the socket until their receiver has opened the shared buffer.
            RENAMED_FIELDS.get(k, k): sum(v.values())
            if v and k == "large_payload_bytes"
            else kept(v, unordered)
            for k, v in result.items()
            if k not in OF_THE_HOST | unordered
        }
    return [kept(one, unordered) for one in result] if isinstance(result, list) else result


if __name__ == "__main__":
    sys.exit(main())
