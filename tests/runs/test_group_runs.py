"""Two devices of two ranks each, compared with two plain devices."""

import shutil
from functools import partial

import pytest
import torch
from safetensors.torch import load_file

import hearsay
from coordinator.results.history.chosen_run import choose_model
from coordinator.results.sites.reader import find_sites, read_sites
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load_for_script
from tests.support import ROOT, group_script
from tests.support.rehearsal import rehearse
from tests.support.torchrun import finish

pytestmark = [pytest.mark.long, pytest.mark.processes]
COMMON = 'devices = 2\ntraining.local_steps = 2\nradio.kind = "ideal"\ndevice.cycles_per_sample = 1e6\n'
GLOO, DILOCO = 'transport.kind = "gloo"\n', 'method = "diloco"\n'
FILES = {
    "fsdp": "",
    "fsdp_diloco": GLOO + DILOCO,
    "fsdp_resumed": GLOO + DILOCO,
    "ddp": GLOO,
    "ddp_diloco": DILOCO,
    "fsdp_sleep": "graph.sleep_share = 0.4\n",
    "fsdp_first_rank": GLOO + 'method = "gradient_tracking"\n',
}
assert_close = partial(torch.testing.assert_close, atol=1e-5, rtol=0)


@pytest.fixture(scope="module")
def folder(forked_python, once):
    def build(folder):
        for name, text in FILES.items():
            (folder / f"{name}.toml").write_text(f'name = "{name}"\n{text}{COMMON}')
        finish(["tests.support.group_script", str(folder), *FILES], ROOT, forked_python)

    return once(build)[0]


@pytest.mark.parametrize("name", [name for name in FILES if "resumed" not in name])
def test_groups_equal_plain_devices(folder, name, tmp_path):
    models, plain = [group_script.Net(device) for device in range(2)], {}
    expected = rehearse(
        load_for_script(folder / f"{name}.toml", ['transport.kind="zmq"']),
        script=lambda device: plain.update({device: group_script.train(models[device])[1]}),
    )
    [run] = folder.glob(f"runs/{name}-*")
    parent = shutil.copytree(run, tmp_path / "run")  # loading it writes the merged run
    summary, sites = hearsay.load(parent).summary, read_sites(find_sites([parent]))
    assert (summary.how, summary.valid) == ("finished", True)
    assert ["trained alone" in line for line in summary.warnings] == ([] if "sleep" in name else [True])
    assert summary.score_mean == pytest.approx(plain[0]["mean"], abs=1e-5)
    for device, model in enumerate(models):
        ranks = [torch.load(folder / f"{name}-{device}-{rank}.pt") for rank in range(2)]
        for rank, found in enumerate(ranks):
            assert_close(found["outputs"], plain[device]["outputs"])
            assert found["mean"] == summary.score_mean
            assert found["shard"] == plain[device]["shard"][rank:10:2]
        saved = load_file(parent / "merged" / f"device-{device}.safetensors")
        assert_close(saved, dict(model.state_dict()))
        started = sites[device].header.started
        assert started.num_parameters == 59
        if "first_rank" not in name:
            assert started.payload_bytes == 4 * (118 if "ddp" in name else 69)
        for (found, *_), wanted in zip(
            sites[device].processes[0].reports(), expected.reports[device], strict=True
        ):
            assert found.loss == pytest.approx(wanted.loss, abs=1e-5)
            assert found.cost.compute_j == pytest.approx(wanted.cost.compute_j)


def test_a_shard_is_not_exported_as_a_model(folder):
    run = next(folder.glob("runs/fsdp-*"))
    with pytest.raises(BadInput, match="only a shard"):
        choose_model(run / "device-0-rank-0", "")
    with pytest.raises(BadInput, match="run hearsay report on it"):
        choose_model(run, "")


def test_shards_resume_bit_for_bit(folder):
    whole, resumed = (torch.load(folder / f"fsdp_{name}-1-1.pt")["outputs"] for name in ("diloco", "resumed"))
    assert torch.equal(whole, resumed)


@pytest.mark.parametrize("rank", [0, 1])
def test_a_missing_rank_is_named(folder, tmp_path, rank):
    ignored = shutil.ignore_patterns(f"device-1-rank-{rank}")
    copy = shutil.copytree(next(folder.glob("runs/fsdp-*")), tmp_path / "run", ignore=ignored)
    with pytest.raises(BadInput, match=f"add the folder of its rank {rank}"):
        hearsay.load(copy)
