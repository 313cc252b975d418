"""Random accepted experiments, each run whole, stopped by Ctrl-C amid local steps, and resumed."""

import shutil
from dataclasses import dataclass
from pathlib import Path
from random import Random

import tomli_w

from coordinator.network.network import lay_out
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from tests.laws.parts import NUM_CLIENTS, STOP
from tests.support.sampling import sampled

HERE = Path(__file__).parent
SERVER = {"aggregation.kind": "server"}
CLUSTERS = SERVER | {"aggregation.clusters": 2, "aggregation.cluster_rounds": 3}
AXES = [
    [
        {"graph.kind": "ring"},
        {"graph.kind": "random_pairs"},
        {"aggregation.kind": "tree"},
        SERVER,
        SERVER | {"aggregation.server_trains": False, "devices": NUM_CLIENTS + 1},
        CLUSTERS,
        CLUSTERS | {"graph.kind": "ring"},
    ],
    [{"data.kind": "parts:own"}, {"data.kind": "parts:grouped", "data.partition": "groups"}, {}],
    [
        {"aggregation.participation": 0.3},
        {"aggregation.participation": 0.6},
        {"policy.kind": "best_channel"},
        {},
    ],
    [
        {"codec.kind": "int8"},
        {"codec.kind": "top_k", "codec.share": 0.5},
        {"codec.kind": "parts:Dithered"},
        {},
    ],
    [
        {"budget.seconds": 0.4},
        {"budget.joules": [0.03, 0.06, 0.02, 0.05, 0.08, 0.01]},
        {"budget.joules": 0.04},
        *[{}] * 2,
    ],
    [{"model.local": ["head"]}, {}],
    [
        {"aggregation.method": "parts:Cache"},
        {"aggregation.correction": "parts:Drift"},
        {"aggregation.rule": "parts:calming"},
        {"aggregation.correction": "outer"},
        {"aggregation.final_average": True},
        {},
    ],
    [{"task.kind": "parts:Replay"}, {}],
    [{"training.optimiser": "parts:Wrapping", "training.schedule": "cosine"}, {}],
    [{"training.evaluate_every": 0}, {"training.evaluate_every": 4}, {}],
    [{"transport.kind": "memory"}, {"resources.devices_per_process": 3}, {}],
]
"""Each feature is left out if an earlier one rules it out."""
COMMON = {
    "devices": NUM_CLIENTS,
    "device.cycles_per_sample": 2e6,
    "training.local_steps": 3,
    "resources.gpus": "none",
}
BUILT_IN = {
    "rounds": 10,
    "data.kind": "parts:common",
    "model.kind": "parts:Net",
    "training.batch_size": 8,
    "training.learning_rate": 0.2,
    "runtime.checkpoint_every": 2,
}
SCRIPT = {"training.loop": "script"}

SEEDS = sampled(range(200), in_ci=range(8))


@dataclass(frozen=True)
class Runs:
    """The folders of one experiment's runs."""

    seed: int
    settings: dict
    whole: Path
    stopped: Path
    """It has finished if no device has come as far as the chosen step."""
    resumed: Path

    @property
    def has_script(self):
        return "training.loop" in self.settings


def write(file, settings):
    table = {}
    for key, value in settings.items():
        section, _, name = key.rpartition(".")
        (table.setdefault(section, {}) if section else table)[name] = value
    file.write_text(tomli_w.dumps(table))


def draw(seed, folder, axes):
    """Write a random experiment with its code to a folder, and return its settings."""
    random, file = Random(seed), folder / "experiment.toml"  # noqa: S311
    for name in ("parts.py", "train.py"):
        shutil.copyfile(HERE / name, folder / name)
    has_script = seed % 8 == 7
    settings = COMMON | (SCRIPT if has_script else BUILT_IN)
    for axis in axes:
        feature = random.choice(axis)
        write(file, settings | feature)
        try:
            lay_out(load(file, []))
        except BadInput:
            continue
        settings |= feature
    write(file, settings)
    return settings


def runs_of(seed, shell, once, python, axes=AXES):
    """Return the runs of a seed, which all laws share; every eighth seed has a script."""

    def build(folder):
        settings = draw(seed, folder, axes)
        script = ("--", python, folder / "train.py") if "training.loop" in settings else ()

        def call(*words, codes=(0,)):
            code, _, stderr = shell(*words, "--no-figure", *script)
            assert code in codes, (settings, stderr)

        start = ("launch" if script else "run", folder / "experiment.toml", "--out")
        call(*start, folder / "whole")
        (folder / STOP).write_text(f"{Random(seed).randrange(8, 18)} {shell.process.pid}")  # noqa: S311
        call(*start, folder / "resumed", codes=(0, 130))
        (folder / STOP).unlink(missing_ok=True)
        shutil.copytree(folder / "resumed", folder / "stopped")
        call(*start, folder / "resumed", "--resume")
        return settings

    folder, settings = once(build, key=f"{seed} {axes}")
    return Runs(seed, settings, folder / "whole", folder / "stopped", folder / "resumed")
