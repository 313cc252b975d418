"""A script whose only weight counts its rounds, so that a lost or repeated round shows in the model."""

import json

from safetensors.numpy import load_file

from tests.support.runs import events

ROUNDS = 8
COUNTING_NETWORK = """\
devices = 2
training.local_steps = 1
radio.kind = "ideal"
runtime.checkpoint_every = 2
"""
COUNTING_SCRIPT = f"""\
import pathlib, threading, torch, hearsay
model = torch.nn.Linear(1, 1, bias=False)
torch.nn.init.zeros_(model.weight)
with hearsay.join(model) as peer:
    mark = pathlib.Path(f"waits-{{peer.device}}")
    while peer.round < {ROUNDS}:
        if peer.round == 5 and not mark.exists():
            mark.touch()
            threading.Event().wait()
        with torch.no_grad():
            model.weight += 1
        peer.step(1.0)
"""
"""The first process of each device waits after five rounds, until it is ended."""


def assert_counted_each_round(folder, num_devices, *, extra_steps=0):
    """Check models and log; a killed or hanging script may not have reported its last rounds."""
    summary = json.loads((folder / "summary.json").read_text())
    assert (summary["how"], summary["valid"], summary["devices_lost"]) == ("finished", True, [])
    for device in range(num_devices):
        count = load_file(folder / f"device-{device}.safetensors")["weight"].item()
        assert ROUNDS <= count <= ROUNDS + extra_steps, count
        rounds = [one["round"] for one in events(folder, "report") if one["device"] == device]
        assert rounds == sorted({*rounds, *range(5, ROUNDS)}), rounds
    assert not (folder / "superseded").exists()
    assert not list(folder.glob("checkpoints/*"))
