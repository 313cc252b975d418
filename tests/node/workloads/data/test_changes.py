"""Which custom data sets the devices of a worker can share, and the warning if one changes all the same."""

import json

import numpy as np
import pytest

from coordinator.launch.launcher import USES_WORKERS
from node.learning.global_state.object_state import state_hash
from node.workloads.data.changes import is_changed_by_reading
from node.workloads.data.datasets import forget_data, open_data
from protocol.experiment.files.toml_file import load
from tests.support.runs import SMALL, parameters

EXPERIMENT = SMALL.replace('kind = "synthetic"\nnum_samples = 400\nnum_features = 16', 'kind = "lab:data"')
LAB = """\
import functools, io, itertools, logging, random, threading, zipfile
from pathlib import Path
import numpy as np
import torch
from torch.utils.data import ConcatDataset, Subset, TensorDataset
import hearsay

class Items(torch.utils.data.Dataset):
    def __init__(self, x, y, here):
        self.x, self.targets = x, y  # with listed labels, only some items are read before the trial
        {setup}

    def __len__(self):
        return len(self.x)

    def __getitem__(self, i):
        x = self.x[i]
        {read}
        return x, self.targets[i]

    def __getstate__(self):
        return {{}}

def data():
    return hearsay.Dataset(Items(torch.randn(1000, 16), torch.arange(1000) % 10, Path(__file__).parent))
"""
ARCHIVE = (
    "self.file, self.zip = here / 'x.zip', None\n"
    "with zipfile.ZipFile(self.file, 'w') as archive:\n"
    "    for i in range(len(x)): archive.writestr(str(i), x[i].numpy().tobytes())"
)
UNCHANGED = {
    "subsets of tensors": (
        "self.all = Subset(ConcatDataset([TensorDataset(x.bfloat16())] * 2), range(1000))",
        "x = self.all[i][0].float()",
    ),
    "a file for each item": (
        "self.files = [here / f'{k}.npy' for k in range(10)]\nfor one in self.files: np.save(one, x[0])",
        "x = np.load(self.files[i % 10])",
    ),
    "images that load late": (
        "from PIL import Image\nImage.new('L', (4, 4), 9).save(here / 'a.png')\n"
        "self.images = [Image.open(io.BytesIO((here / 'a.png').read_bytes())) for _ in x]",
        "x = np.float32(self.images[i]).ravel()",
    ),
    "a memory map": ("np.save(here / 'x', x)\nself.x = np.load(here / 'x.npy', 'r')", "x = x.copy()"),
    "a data frame": (
        "import pandas\nself.frame = pandas.DataFrame(x.numpy()).assign(name=list(map(str, range(1000))))",
        "x = np.float32(self.frame.loc[i].iloc[:16]) * len(self.frame['name'][i])",
    ),
    "a closure": ("scale = torch.ones(16)\nself.transform = lambda x: x * scale", "x = self.transform(x)"),
    "the global generators": (
        "self.draws = torch.rand, np.random.rand, random.random, torch.nn.Dropout()",
        "a, b, c, drop = self.draws\nx = drop(x + a(16) + b() + c())",
    ),
    "a generator for each item": ("pass", "x = x + np.random.default_rng(i).random()"),
    "an archive that opens late": (
        ARCHIVE,
        "self.zip = self.zip or zipfile.ZipFile(self.file)\nx = np.frombuffer(self.zip.read(str(i)), 'f4')",
    ),
    "a lock and a logger": (
        "self.lock, self.log = threading.Lock(), logging.getLogger('lab')",
        "with self.lock: self.log.debug('read')",
    ),
    "a cache that is full": (
        "self.cache = {}\nfor i in range(len(x)): self[i]",
        "x = self.cache.setdefault(i, x + 1)",
    ),
}
CHANGED = {
    "a generator of NumPy": ("self.rng = np.random.default_rng(0)", "self.rng.random()"),
    "a generator of torch": ("self.rng = torch.Generator()", "torch.rand(1, generator=self.rng)"),
    "a generator of Python": ("self.rng = random.Random(0)", "self.rng.random()"),
    "a generator in a closure": ("rng = random.Random(0)\nself.draw = lambda: rng.random()", "self.draw()"),
    "a counter": ("self.num_reads = 0", "self.num_reads += 1"),
    "an iterator": ("self.numbers = iter(range(10**9))", "next(self.numbers)"),
    "a dict as a cache": ("self.cache = {}", "x = self.cache.setdefault(i, x + torch.rand(16))"),
    "a long list as a cache": ("self.cache = [None] * 10**6", "self.cache[2 * i] = x"),
    "a cached function": ("self.noise = functools.cache(lambda i: torch.rand(16))", "x = x + self.noise(i)"),
    "samples that change in place": ("pass", "x.clamp_(min=0)"),
    "a large array": ("self.x = torch.ones(1000, 2000)", "x = x.zero_()[:16]"),
    "a stream": ("self.stream = (k for k in itertools.count())", "x = x + next(self.stream)"),
}


def write_lab(folder, setup, read):
    setup, read = (code.replace("\n", "\n        ") for code in (setup, read))
    (folder / "lab.py").write_text(LAB.format(setup=setup, read=read))
    (folder / "lab.toml").write_text(EXPERIMENT.replace("rounds = 6", "rounds = 3"))
    return folder / "lab.toml"


@pytest.mark.filterwarnings("ignore:The given NumPy array is not writable")
@pytest.mark.parametrize("case", UNCHANGED | CHANGED)
def test_trial(tmp_path, case):
    data = open_data(load(write_lab(tmp_path, *(UNCHANGED | CHANGED)[case])), "classes")
    forget_data()
    assert is_changed_by_reading(data) == (case in CHANGED)


def test_hash_reads_only_a_sample_of_large_data():
    reduced = []

    class Item:
        def __reduce_ex__(self, protocol):
            reduced.append(self)
            return Item, ()

    petabyte = np.broadcast_to(np.uint8(1), (2**25, 2**25))
    assert state_hash(petabyte) != state_hash(np.broadcast_to(np.uint8(2), petabyte.shape))
    state_hash([Item() for _ in range(100_000)])
    assert 0 < len(reduced) <= 256


def sweep(commands, file, name, *settings):
    """Return the output of a sweep of one point, its warnings, and its final parameters."""
    out = file.parent / name
    done = commands.run("sweep", file, "seed=1", "--out", out, *(f"--set={one}" for one in settings))
    assert done.returncode == 0, done.stderr
    [summary] = out.rglob("summary.json")
    models = [vector.tobytes() for vector in parameters(summary.parent).values()]
    assert len(models) == 4
    return " ".join(done.stderr.split()), str(json.loads(summary.read_text())["warnings"]), models


@pytest.mark.processes
@pytest.mark.parametrize(
    "case",
    [
        "the global generators",
        *(pytest.param(one, marks=pytest.mark.release) for one in ("a data frame", "a lock and a logger")),
    ],
)
def test_workers_give_the_bits_of_processes(commands, tmp_path, monkeypatch, case):
    monkeypatch.setenv("SLURM_CPUS_PER_TASK", "1")  # one worker, on any host
    file = write_lab(tmp_path, *UNCHANGED[case])
    output, warnings, models = sweep(commands, file, "workers")
    assert USES_WORKERS in output
    assert "has changed" not in warnings
    assert models == sweep(commands, file, "processes", "resources.devices_per_process=1")[2]


@pytest.mark.processes
def test_worker_warns_of_a_change_that_the_trial_misses(commands, tmp_path, monkeypatch):
    monkeypatch.setenv("SLURM_CPUS_PER_TASK", "1")
    read = "import greenlet\nself.num_reads += greenlet.getcurrent().parent is not None  # only in a worker"
    output, warnings, _ = sweep(commands, write_lab(tmp_path, "self.num_reads = 0", read), "workers")
    assert USES_WORKERS in output
    assert "the data set of data.kind has changed" in warnings
