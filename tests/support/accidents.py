"""Small simulations whose results no accident may change, and the comparison of those results."""

import json

from tests.support.runs import events, parameters

DEVICES, ROUNDS = 4, 40
COMMON = f"""\
devices = {DEVICES}
rounds = {ROUNDS}
data = {{kind = "digits", partition = "shards"}}
model = {{kind = "mlp", hidden = [8]}}
training = {{local_steps = 2, evaluate_every = 10}}
radio = {{tx_power_dbm = 0, arq = "selective_repeat"}}
device = {{cycles_per_sample = 2e6}}
resources = {{gpus = "none", devices_per_process = 1}}
"""
EXPERIMENTS = {
    "synchronous gossip": ("graph.kind=ring", "training.momentum=0.5", "training.evaluate=mean"),
    "asynchronous gossip": (
        "aggregation.staleness_rounds=2",
        "radio.symmetric=false",
        "device.cpu_hz=[2.5e8,1e9,1e9,5e8]",
    ),
    "tree": ("aggregation.kind=tree", "aggregation.epoch_rounds=6"),
    "sampled clients in workers": (
        "aggregation.kind=server",
        "aggregation.participation=0.5",
        "resources.devices_per_process=2",
    ),
    "budgets": ("graph.kind=complete", "budget.joules=[inf,0.5,inf,1.0]"),
}
"""Settings beside COMMON. Device 0 is the slowest, and takes part to the end."""
OF_THE_HOST = {
    *("run_id", "run_dir", "pids", "bytes_sent", "large_payload_bytes", "warnings", "stragglers"),
    *(
        "wall_s",
        "startup_wall_s",
        "round_wall_s_p50",
        "round_wall_s_p95",
        "stages_wall_s",
        "evaluation_wall_s",
    ),
}
"""Fields of summaries and reports that differ between two undisturbed runs."""


def results(out):
    """Return the models, the summary and the reports of a run, by name."""
    summary = json.loads((out / "summary.json").read_text())
    found = {name: value for name, value in summary.items() if name not in OF_THE_HOST}
    found |= {name: x.tobytes() for name, x in parameters(out).items()}
    reports = sorted(events(out, "report"), key=lambda one: (one["round"], one["device"]))
    found["reports"] = [{name: one[name] for name in one.keys() - OF_THE_HOST} for one in reports]
    return found


def differences(found, expected):
    """Return the names of the results that differ."""
    return sorted(name for name in found.keys() | expected.keys() if found.get(name) != expected.get(name))
