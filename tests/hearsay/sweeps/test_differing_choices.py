"""Sweeps, `--compare` and `run_all` name the automatic choices that differ between their runs."""

import json
import re
from dataclasses import replace

import pytest

import hearsay
from coordinator.results.history.history import History
from coordinator.results.log.events import Edge, Scheduled, Started
from coordinator.results.summary.choices import run_choices
from coordinator.results.summary.differences import find_differences
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.grid import lay_out_grid
from hearsay.sweeps.points.request import Request
from protocol.experiment.files.finding import read_experiment
from protocol.experiment.files.toml_file import load

CORRECTION, STEP = "aggregation.correction", "aggregation.correction_step"
RATE = "training.learning_rate = 0.01"


def compared(file, axes, overrides=()):
    points = lay_out_grid(file, overrides, parse_axes(axes.split())).points
    return [point.request.compared(point.title, point.experiment) for point in points]


def remedy(warning):
    return re.findall(r"--set (\S+)", warning)


@pytest.mark.parametrize(
    ("text", "axes", "key", "values"),
    [
        ("", "radio.kind=ideal,analog", CORRECTION, ["exact_diffusion", "none"]),
        ("", "radio.symmetric=true,false", CORRECTION, ["exact_diffusion", "none"]),
        ("", "training.warmup_steps=5,0", CORRECTION, ["none", "exact_diffusion"]),
        ("", "aggregation.kind=gossip,tree,none", CORRECTION, ["exact_diffusion", "none", None]),
        (
            f'method = "two_bits"\n{RATE}',
            "training.optimiser=sgd,adamw",
            CORRECTION,
            ["exact_diffusion", "none"],
        ),
        ('graph.kind = "in_range"', "codec.kind=float32,rotated", "radio.cast", ["broadcast", "unicast"]),
        ('graph.kind = "in_range"', "method=dpsgd,two_bits", "radio.cast", ["broadcast", "unicast"]),
        ('method = "two_bits"', "graph.kind=ring,in_range", "radio.cast", ["broadcast", "unicast"]),
    ],
)
def test_choice_that_differs_has_a_remedy_that_works(write, text, axes, key, values):
    file = write(text)
    found = find_differences(compared(file, axes))
    assert [choices.get(key) for choices in found.values] == values
    [warning] = found.warnings
    assert warning.startswith(f"{key} is chosen automatically")
    mended = find_differences(compared(file, axes, remedy(warning)))
    assert not mended.warnings
    assert not any(key in choices for choices in mended.values)


@pytest.mark.parametrize(
    ("text", "axes", "shown"),
    [
        ("", "seed=1:2 radio.tx_power_dbm=0,10", set()),
        ("", "aggregation.correction=none,exact_diffusion", set()),
        ("", "aggregation.kind=gossip,none", set()),
        ("", "radio.profile=ble,wifi,lora", set()),
        ("", "method=dpsgd,fedprox,scaffold,dfedsam,noloco", set()),
        ("radio.snr_db = 9", "radio.kind=ideal,digital", set()),
        ("", "method=dpsgd,two_bits,choco", {CORRECTION, "aggregation.step"}),
        ('codec.kind = "top_k"\naggregation.step = 0.1', "method=dpsgd,choco", {"aggregation.step"}),
        ('graph.kind = "torus"', "devices=8,9", {"graph.rows"}),
        ('attack = [{kind = "ipm", devices = [0]}]', "attack.kind=ipm,alie", {"attack.strength"}),
    ],
)
def test_intended_differences_get_no_warning(write, text, axes, shown):
    found = find_differences(compared(write(text), axes))
    assert not found.warnings
    assert {key for choices in found.values for key in choices} == shown


def test_remedy_spares_runs_that_have_another_value_on_purpose(write):
    axes = "aggregation.correction=auto,outer training.optimiser=sgd,adamw"
    [warning] = find_differences(compared(write(RATE), axes)).warnings
    assert warning.endswith(f"run these separately, and add --set {CORRECTION}=none")


def test_implied_setting_is_a_choice(write):
    file = read_experiment(write('method = "dpsgd"'))
    requests = {"narrow": Request(file, ["model.hidden=[8]"]), "usual": Request(file)}
    runs = [one.compared(name, load(file, one.overrides)) for name, one in requests.items()]
    [warning] = find_differences(runs).warnings
    assert "mlp (narrow), cnn (usual)" in warning
    assert remedy(warning) == ["model.kind=mlp"]


def made(run, *, degree=2, schedules=(), **started):
    """Return a compared run with the choices of a log in which device 0 has so many neighbours."""
    link = {"weight": 0.1, "mean_snr_db": (9, 9), "packet_loss": (0, 0)}
    edges = [Edge(devices=(0, other + 1), **link) for other in range(degree)]
    sizes = {"num_parameters": 1, "payload_bytes": 1, "pids": (1,), "num_samples": (1,)}
    events = [Started(run_id="r", positions_m=(), edges=edges, startup_wall_s=0, **sizes, **started)]
    costs = {"reason": "", "joules": 1, "tx_joules": 1, "air_s": 1, "alternatives_j": {}}
    events += [Scheduled(round=0, aggregation=kind, **costs) for kind in schedules]
    return replace(run, choices=run_choices(History(events), run.experiment))


@pytest.mark.parametrize(
    ("text", "logs", "values", "settings"),
    [
        (
            'aggregation.kind = "auto"',
            [{"schedules": ["ring"]}, {"schedules": ["tree", "ring"]}],
            ["ring", "ring and tree"],
            ["aggregation.kind=tree"],
        ),
        (
            'aggregation.kind = "ring"',
            [{"schedules": ["ring"]}, {"schedules": ["gossip"]}],
            ["ring", "gossip"],
            ["aggregation.kind=gossip"],
        ),
        (
            'aggregation.kind = "tree"',
            [{"schedules": ["tree"]}, {"schedules": ["tree", "gossip"]}],
            ["tree", "gossip and tree"],
            [],
        ),
        (
            'radio.access = "aloha"',
            [{"degree": 1}, {"degree": 3}],
            [0.5, 0.25],
            ["radio.contention.send_probability=0.25"],
        ),
        ("", [{"uses_gpus": True}, {"uses_gpus": False}], ["all", "none"], ["resources.gpus=none"]),
        (
            'device.cycles_per_sample = "auto"',
            [{"flops_per_sample": 100}, {"flops_per_sample": 12345}],
            [100, 12300],
            [],
        ),
    ],
)
def test_choices_at_run_time(write, text, logs, values, settings):
    runs = compared(write(text), "seed=1:2")
    assert not find_differences(runs).warnings
    found = find_differences([made(run, **log) for run, log in zip(runs, logs, strict=True)])
    assert [value for choices in found.values for value in choices.values()] == values
    assert remedy(" ".join(found.warnings)) == settings
    assert ("falls back" in " ".join(found.warnings)) == (text == 'aggregation.kind = "ring"')


@pytest.mark.processes
def test_sweep_names_the_step_that_momentum_allows(shell, small, tmp_path):
    sets = ["--set=rounds=1", "--set=devices=2", "--set=training.local_steps=1"]
    out = tmp_path / "sweep"
    code, stdout, stderr = shell(
        "sweep", small, "training.momentum=0,0.8", *sets, "--json", "--out", out, draws=False
    )
    assert code == 0, stderr
    record = json.loads(stdout)
    # Momentum m delays the bias by m / (1 - m) = 4 rounds, which divides the step of 0.5.
    assert [cell["choices"] for cell in record["cells"]] == [{STEP: [0.5]}, {STEP: [0.125]}]
    assert hearsay.load_sweep(out).table[STEP].tolist() == [0.5, 0.125]
    assert f"│ {STEP}=0.125 " in stderr
    assert f"warning: {record['warnings'][0]}" in stderr
    mended = compared(small, "training.momentum=0,0.8", remedy(record["warnings"][0]))
    assert [run.experiment.aggregation.correction_step for run in mended] == [0.125, 0.125]


@pytest.mark.processes
def test_compare_and_run_all_name_the_correction(shell, small, tmp_path):
    sets = [f"--set={one}" for one in ("rounds=1", "devices=2", "radio.symmetric=false")]
    out = tmp_path / "run"
    code, stdout, stderr = shell("run", small, *sets, "--compare=ideal", "--no-figure", "--out", out)
    assert code == 0, stderr
    assert re.search(rf"{CORRECTION}, chosen +│ +none │ +exact_diffusion", stdout)
    [warning] = [one for one in hearsay.load(out).summary.warnings if CORRECTION in one]
    assert f"warning: {warning}" in stderr
    assert remedy(warning) == [f"{CORRECTION}=none"]

    common = {"rounds": 1, "devices": 2}
    experiments = {
        "one-way": (small, common | {"radio.symmetric": False}),
        "ideal": (small, common | {"radio.kind": "ideal"}),
    }
    (out / "compare/ideal").rename(tmp_path / "ideal")  # finished runs are not repeated
    out.rename(tmp_path / "one-way")
    with pytest.warns(
        UserWarning, match=rf'none \(one-way\).*add {{"{CORRECTION}": "none"}} to the settings'
    ):
        runs = hearsay.run_all(experiments, out=tmp_path, progress=False)
    assert runs.table[CORRECTION].to_dict() == {"one-way": "none", "ideal": "exact_diffusion"}
    assert runs.table["score_mean"]["ideal"] == runs["ideal"].summary.score_mean
