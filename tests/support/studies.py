"""A study with a custom model and a data file, and comparisons of the folders of sweeps."""

import json
import re

import numpy as np

from tests.support.runs import SMALL, parameters

MODEL = """\
import torch

CALLS = [0]  # a worker must give each device its own


class Net(torch.nn.Linear):
    def forward(self, x):
        CALLS[0] += self.training
        return super().forward(x) * (1 + CALLS[0] / 100)


def model():
    return Net(4, 2)
"""
TUNED = ("graph.kind=ring,complete", "seed=1:2", "--tune", "training.learning_rate=0.0001,0.3")
PAPER = (
    "--set=devices=4",
    "--set=rounds=5",
    "--tune=training.learning_rate=0.0001,0.02",
)
"""The options of a small sweep of `write_paper_study`."""
OWN_CANDIDATE = 0.2


def write_study(folder):
    """Write the study into a folder; return its experiment file."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "lab.py").write_text(MODEL)
    rows = (
        f"{','.join(map(str, x))},{int(x[0] > 0)}\n" for x in np.random.default_rng(0).normal(size=(300, 4))
    )
    (folder / "rows.csv").write_text("a,b,c,d,label\n" + "".join(rows))
    own = '[data]\nkind = "table"\nfile = "rows.csv"\nlabel = "label"\n[model]\nkind = "lab:model"\n'
    text = SMALL.replace(SMALL[SMALL.index("[data]") : SMALL.index("[training]")], own)
    (folder / "study.toml").write_text(text.replace("rounds = 6", "rounds = 3"))
    return folder / "study.toml"


def write_paper_study(shell, folder):
    """Write the example `paper` into a folder, with a learning rate that only its first variant tries."""
    file = folder / "experiment.toml"
    code, _, stderr = shell("init", folder, "--example", "paper")
    assert code == 0, stderr
    own = rf"\g<0>\ntune.training.learning_rate = [{OWN_CANDIDATE}]"
    file.write_text(re.sub(r"^\[variants\..*", own, file.read_text(), count=1, flags=re.MULTILINE))
    return file


def record(out):
    return json.loads((out / "sweep.json").read_text())


def run_ids(out):
    """Return the id of each finished run below a folder, by its path."""
    files = [file for file in out.rglob("summary.json") if file.parent.suffix != ".partial"]
    files = [file for file in files if ".replaced" not in file.parts]
    return {str(file.parent.relative_to(out)): json.loads(file.read_text())["run_id"] for file in files}


def assert_same_sweep(one, other, projects=()):
    """Require the same runs with the same files and bits, and the same choices and scores in the table.

    projects: folders that count as the same in stored paths.
    """
    assert run_ids(one).keys() == run_ids(other).keys() != set()
    for name in run_ids(one):
        np.testing.assert_equal(parameters(one / name), parameters(other / name))
        files = [{file.name for file in (out / name).iterdir()} - {"__pycache__"} for out in (one, other)]
        assert files[0] == files[1]
        settings = [
            (out / name / "experiment.toml").read_text().partition("\nname")[2] for out in (one, other)
        ]
        for project in projects:
            settings = [text.replace(str(project), "") for text in settings]
        assert settings[0] == settings[1] != ""
    tables = [
        [(cell["settings"], cell["tuned"], cell["estimates"]["score_mean"]) for cell in record(out)["cells"]]
        for out in (one, other)
    ]
    assert tables[0] == tables[1]
