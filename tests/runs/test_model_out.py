"""The model of a run comes out: as the mean over devices, or that of one."""

import shutil

import pytest
import torch
from safetensors.torch import load_file

import hearsay

pytestmark = pytest.mark.processes


@pytest.mark.parametrize("settings", [(), ("training.device_weights=samples", "data.partition=quantity")])
def test_the_mean_weighs_devices_as_the_run_did(whole_run, tmp_path, settings):
    run = hearsay.load(whole_run(*settings).out)
    weights = [n if settings else 1 for n in run.history.started.num_samples]
    each = [load_file(run.folder / f"device-{device}.safetensors") for device in range(len(weights))]
    mean = {n: sum(w * one[n] for w, one in zip(weights, each, strict=True)) / sum(weights) for n in each[0]}
    torch.testing.assert_close(run.model().state_dict(), mean)
    torch.testing.assert_close(load_file(run.save_model(tmp_path / "mean") / "model.safetensors"), mean)
    torch.testing.assert_close(load_file(run.save_model(tmp_path / "one", 1) / "model.safetensors"), each[1])


def test_the_mean_leaves_lost_devices_out(whole_run, tmp_path, capsys):
    run = hearsay.load(shutil.copytree(whole_run().out, tmp_path / "run"))
    for file in run.folder.glob("device-[!1].safetensors"):
        file.unlink()
    torch.testing.assert_close(run.model().state_dict(), run.model(1).state_dict())
    assert "saved a model" in capsys.readouterr().err
    with pytest.raises(hearsay.BadInput, match="or mean"):
        run.model("best")
