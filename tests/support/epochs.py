"""An ordinary script with `peer.epochs`, which can be held at any step, and the comparison of its runs."""

import json

import numpy as np
from safetensors.numpy import load_file

from tests.support.runs import events

EPOCHS = 6
STEPS = 7
"""Steps of an epoch on device 0, which are no multiple of a round; device 1 has one more."""
NETWORK = """\
devices = 2
training.local_steps = 3
device.cycles_per_sample = "auto"
"""
SCRIPT = f"""\
import copy, json, os, pathlib, random, sys, threading
import numpy as np, torch, hearsay
from torch import nn

def hold(place):
    mark = pathlib.Path("hold")
    try:
        wanted = mark.read_text()
    except FileNotFoundError:  # another device can remove it at any time
        return
    if wanted == f"{{peer.device}} {{place}}" and not peer.rank:
        mark.unlink()
        pathlib.Path("held").touch()
        if os.getenv("CRASH"):
            os._exit(1)
        threading.Event().wait()

def hold_at_file(event, arguments):
    if event == "os.rename" and "-epoch-" in (name := os.path.basename(arguments[1])):
        hold(name.partition("-epoch-")[2])

sys.addaudithook(hold_at_file)

def error():
    with torch.no_grad():
        return (model.eval()(x[:64]) - y[:64]).square().mean().item()

torch.manual_seed(0)
x = torch.randn(512, 8)
y = x[:, :1] * x[:, 1:2] + x[:, 2:3]
seed = int(os.getenv("SEED", 0))
torch.manual_seed(seed)
model = nn.Sequential(nn.Linear(8, 32), nn.BatchNorm1d(32), nn.ReLU(), nn.Dropout(0.1), nn.Linear(32, 1))
optimiser = torch.optim.AdamW(model.parameters(), lr=0.03)
num_epochs = int(os.getenv("EPOCHS", {EPOCHS}))
scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimiser, num_epochs)
scaler = torch.amp.GradScaler("cpu", growth_interval=5)
joined = model
if torch.distributed.is_initialized():
    joined = nn.parallel.DistributedDataParallel(model)
site = dict(file="invitation", folder="model") if pathlib.Path("invitation").exists() else {{}}
with hearsay.join(joined, optimiser, score="error", higher_is_better=False, **site) as peer:
    if peer.round:
        pathlib.Path("back").touch()
    own = 100 * seed + 10 * peer.device + peer.rank
    torch.manual_seed(own), np.random.seed(own), random.seed(own)
    rows = slice(64 + 112 * peer.device, 64 + 112 * (peer.device + 1) + 16 * (peer.device == 1))
    loader = torch.utils.data.DataLoader([*zip(x[rows], y[rows])], batch_size=16, shuffle=True)
    noise, best = np.random.default_rng(own), {{"error": float("inf")}}
    peer.log(first_error=error())
    for epoch in peer.epochs(num_epochs, scheduler, scaler, noise, best):
        if pathlib.Path(f"top-{{epoch - peer.device}}").exists():
            sys.exit(0)
        model.train()
        while os.getenv("CRASH") == str(epoch) and not pathlib.Path("back").exists():
            peer.step()
        for step, (inputs, labels) in enumerate(loader):
            hold(epoch * {STEPS} + step)
            if step == 4 and pathlib.Path(f"exit-{{epoch - peer.device}}").exists():
                sys.exit(0)
            shift = 0.01 * (noise.random() + np.random.rand() + random.random())
            loss = (joined(inputs + shift) - labels).square().mean()
            optimiser.zero_grad()
            scaler.scale(loss).backward()
            scaler.step(optimiser)
            scaler.update()
            peer.step(loss)
        scheduler.step()
        if not os.getenv("PLAIN"):
            peer.average()
        peer.log(error=error())
        if epoch < int(os.getenv("BEST_BEFORE", 0)) and error() < best["error"]:
            best.update(error=error(), weights=copy.deepcopy(model.state_dict()))
        if os.getenv("BREAK") == f"{{peer.device}} {{epoch}}":
            break
    hold("end")
    if "weights" in best:
        model.load_state_dict(best["weights"])
    else:
        peer.average(exact=True)
    peer.log(last_error=error(), last_loss=loss)
result = [error(), peer.round, scaler.get_scale(), scheduler.last_epoch, torch.rand(1).item()]
pathlib.Path(f"result-{{peer.device}}-{{peer.rank}}.json").write_text(json.dumps(result))
"""
"""It waits once where the file `hold` says: at a step, at the `end`, or amid storing an epoch.

It then creates `held`.

With a file `exit-N`, device 0 exits in epoch N, and device 1 in the next.
With `top-N`, they do so before its steps.

With CRASH, it dies at that place instead, and the other devices stay in that epoch until it is back.
"""
_REPORTED = ("round", "loss", "local_steps", "metrics", "cost", "scored_after")
_SUMMARY = ("how", "valid", "warnings", "rounds_of_scripts", "score_mean", "metrics_mean", "air_s", "joules")


def run_script():
    exec(SCRIPT, {})  # noqa: S102


def results(folder):
    """Return what the scripts have written after their loops."""
    return {file.name: json.loads(file.read_text()) for file in sorted(folder.glob("result-*.json"))}


def outcome(folder, name="run"):
    """Return all of the run in a working folder that an interruption must not change."""
    run = folder / name
    summary = json.loads((run / "summary.json").read_text())
    reports = sorted(events(run, "report"), key=lambda one: (one["device"], one["round"]))
    return {
        "summary": {
            name: summary[name] for name in (*_SUMMARY, "epochs", "devices_lost", "consensus_distance")
        },
        "reports": [{name: one.get(name) for name in _REPORTED} for one in reports],
        "distances": sorted((one["round"], one["distance"]) for one in events(run, "consensus")),
        "models": {file.name: load_file(file) for file in run.glob("device-*.safetensors")},
        "files": sorted(one.name for one in run.iterdir() if one.name != "logs"),
        "results": results(folder),
    }


def assert_same_outcome(found, expected):
    assert found["models"]
    for name, value in expected.items():
        if name == "models":
            np.testing.assert_equal(found[name], value)
        else:
            assert found[name] == value, name
