"""Two invited sites whose devices are jobs of several ranks, and their comparison with single processes."""

import json
import shutil
from functools import partial

import pytest
import torch
from safetensors.torch import load_file

from protocol.experiment.files.toml_file import load_for_script
from tests.support import group_script
from tests.support.fleet import Fleet
from tests.support.peers import free_ports
from tests.support.rehearsal import rehearse
from tests.support.runs import RUN_WALL_S

COMMON = """
devices = 2
training.loop = "script"
training.local_steps = 2
device.cycles_per_sample = 1e4
"""
IDEAL = '\nradio.kind = "ideal"\n'


def invite(peers, settings, *, has_coordinator=False):
    folder = peers.coordinator.folder
    shutil.rmtree(folder / "experiment.invitations", ignore_errors=True)
    (folder / "experiment.toml").write_text(settings + COMMON)
    if has_coordinator:
        Fleet.invite(peers, "--address", f"127.0.0.1:{free_ports(3)}")
        peers.coordinator.start("run", "experiment.toml", "--out", "run", "--no-figure")
    else:
        peers.invite()
    return load_for_script(folder / "experiment.toml")


def call_of(function, *arguments):
    """Return the code of a site whose only process calls a function."""
    return f"from {function.__module__} import {function.__name__} as main\nmain(*{arguments!r})"


def state_of(site):
    return json.loads((site.folder / "model/.status.json").read_text())["state"]


def finish(*sites):
    for site in sites:
        assert site.process.wait(3 * RUN_WALL_S) == 0, site.output()


def compare_with_single_processes(peers, experiment, jobs, options, tolerance=1e-5):
    """Return the reports of the single processes."""
    assert_close = partial(torch.testing.assert_close, atol=tolerance, rtol=0)
    models = [group_script.Net(device) for device in range(2)]
    plain = {}
    expected = rehearse(
        experiment,
        script=lambda device: plain.update({device: group_script.train(models[device], **options)[1]}),
    )
    finish(*peers.sites)
    for device, (site, model, (_, num_ranks)) in enumerate(zip(peers.sites, models, jobs, strict=True)):
        for rank in range(num_ranks):
            found = torch.load(site.folder / f"{rank}.pt", map_location="cpu")
            assert_close(found["outputs"], plain[device]["outputs"])
            assert found["mean"] == pytest.approx(plain[device]["mean"], abs=tolerance)
            assert found["shard"] == plain[device]["shard"][rank::num_ranks][: 11 // num_ranks]
        saved = load_file(site.folder / f"model/device-{device}.safetensors")
        wanted = dict(model.named_parameters()) | dict(model.named_buffers())
        del wanted["norm.num_batches_tracked"]  # the state of a peer has only the averaged tensors
        assert_close({name: saved[name] for name in wanted}, wanted)
        assert "warning" not in site.output()
    return expected.reports
