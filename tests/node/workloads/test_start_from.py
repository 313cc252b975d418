"""`model.start_from`: first parameters from an earlier run or a file."""

import json

import numpy as np
import pytest
import torch

from coordinator.control.file_server import offer_start
from coordinator.results.history.chosen_model import choose_devices
from node.learning.model.model_file import save_model
from node.workloads.trained import build_model, load_of_run, load_teacher, schema_of_run
from protocol.experiment.files.toml_file import dump, with_values
from protocol.stored.earlier_run import parameters_file, start_files
from protocol.stored.reading import stored_experiment
from tests.support.rehearsal import experiment_of
from tests.support.runs import parameters

AS_IT_IS = ("training.local_steps=0", "aggregation.kind=none", "rounds=1")
"""Settings that leave all parameters as they are."""


def overrides(*settings):
    return [part for one in settings for part in ("--set", one)]


@pytest.mark.processes
def test_devices_continue(whole_run, tmp_path):
    """Each with the parameters of its number, which repeat; or all with those of one file."""
    earlier = whole_run()
    before = [*earlier.parameters().values()]
    again = whole_run(*AS_IT_IS, "devices=6", f"model.start_from={earlier.out}").parameters()
    assert len(again) == 6
    for device, after in enumerate(again.values()):
        np.testing.assert_array_equal(after, before[device % 4])
    one = whole_run(*AS_IT_IS, f"model.start_from={earlier.out}/device-2.safetensors").parameters()
    for after in one.values():
        np.testing.assert_array_equal(after, before[2])


@pytest.mark.processes
def test_unusable_start(shell, small, whole_run, tmp_path):
    """One line and exit code 2, for plans as for runs; nothing is left."""
    earlier = whole_run().out
    (tmp_path / "text.safetensors").write_text("no parameters")
    for place, settings, reason in (
        (earlier, ("model.hidden=[8]",), "has the shape (16, 16), and the model needs (8, 16)"),
        (earlier, ("data.kind=digits",), "has the shape (16, 16), and the model needs (16, 64)"),
        (tmp_path / "nothing", (), "there is no such file or folder"),
        (tmp_path, (), "has no device-*.safetensors; name a finished run"),
        (tmp_path / "text.safetensors", (), "cannot be read"),
    ):
        given = overrides(*settings, f"model.start_from={place}")
        for command in (("plan", small), ("run", small, "--out", tmp_path / "run")):
            code, _, stderr = shell(*command, *given)
            assert code == 2, stderr
            assert reason in stderr
            assert sum("data.kind = digits drops" not in line for line in stderr.splitlines()) == 1
            assert not (tmp_path / "run").exists()


@pytest.mark.processes
def test_sweep_over_starts(shell, small, whole_run, tmp_path):
    starts = [whole_run().out, whole_run("training.evaluate_every=2").out / "device-0.safetensors"]
    axis = f"model.start_from={','.join(map(str, starts))}"
    code, stdout, stderr = shell(
        "sweep", small, axis, *overrides(*AS_IT_IS), "--json", "--out", tmp_path / "sweep"
    )
    assert code == 0, stderr
    points = json.loads(stdout)["points"]
    for start, point in zip(starts, points, strict=True):
        assert point["settings"] == {"model.start_from": str(start)}
        assert parameters(tmp_path / "sweep" / point["folder"])


@pytest.mark.parametrize(
    ("settings", "taken"),
    [
        ('aggregation.kind = "server"', 0),
        ('aggregation.kind = "server"\nmodel.local = ["head.*"]', 1),
        ('aggregation.kind = "gossip"', 1),
        (None, 1),
    ],
)
def test_all_continue_from_the_global_model(tmp_path, settings, taken):
    """A client has the model of the last round in which it was chosen, or still the first one."""
    for device in range(2):
        (tmp_path / f"device-{device}.safetensors").touch()
    if settings:
        (tmp_path / "experiment.toml").write_text(settings)
    assert parameters_file("model.start_from", str(tmp_path), 1).name == f"device-{taken}.safetensors"


def test_personal_parts_go_on_beside_the_global_model(tmp_path):
    experiment = experiment_of(aggregation={"kind": "server"}, model={"local": ["*.bias"]})
    (tmp_path / "experiment.toml").write_text(dump(experiment))
    schema = schema_of_run(experiment, tmp_path)
    for device in range(2):
        model = build_model(experiment, schema)
        for parameter in model.module.parameters():
            parameter.data.fill_(device)
        save_model(model, tmp_path / f"device-{device}.safetensors", {})
    module = build_model(experiment_of(model={"start_from": str(tmp_path)}), schema, device=1).module
    assert {name: set(one.flatten().tolist()) for name, one in module.named_parameters()} == {
        name: {float(name.endswith("bias"))} for name, _ in module.named_parameters()
    }


@pytest.mark.processes
def test_clusters_continue_from_the_model_that_is_exported(whole_run):
    folder = whole_run(
        "method=hierfavg", "rounds=2", "data.partition=quantity", "training.device_weights=samples"
    ).out
    earlier, weights = stored_experiment(folder), choose_devices(folder, "mean")
    assert len(set(weights.values())) == 2
    exported = load_of_run(earlier, folder, weights).state_dict()
    later = with_values(earlier, {"model.start_from": str(folder)})
    for module in (
        build_model(later, schema_of_run(earlier, folder), 3).module,
        load_teacher(str(folder), 3)[0],
    ):
        torch.testing.assert_close(module.state_dict(), exported, rtol=0, atol=0)
    assert offer_start(later, 3)[0].weights == tuple(weights.values())


def test_lost_device_does_not_shift_the_models_of_the_others(tmp_path):
    (tmp_path / "experiment.toml").write_text("devices = 4")
    for device in (0, 2, 3):
        (tmp_path / f"device-{device}.safetensors").touch()
    warnings = []
    taken = [file.stem[-1] for k in range(5) for file in start_files(str(tmp_path), k, tell=warnings.append)]
    assert "".join(taken) == "02230"
    [warning] = warnings
    assert warning.endswith("has no device-1.safetensors; using device-2.safetensors")
