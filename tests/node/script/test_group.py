"""Which models and settings make a device of several ranks; whole runs are in tests/runs."""

from contextvars import Context

import pytest
import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import FullyShardedDataParallel, fully_shard
from torch.nn.parallel import DistributedDataParallel
from torch.testing._internal.distributed.fake_pg import FakeStore

import hearsay
from node.script.group import Group, find_group, require_separable
from protocol.errors import BadInput, RunError
from tests.support.rehearsal import rehearse, scripted


@pytest.fixture
def mesh():
    dist.init_process_group("fake", rank=3, world_size=4, store=FakeStore())
    yield init_device_mesh("cpu", (2, 2), mesh_dim_names=("device", "rank"))
    dist.destroy_process_group()


@pytest.mark.parametrize(
    ("wrap", "message"),
    [
        (lambda one, _: fully_shard(one, mesh=init_device_mesh("cpu", (4,))), "FSDP2 over 4 of 4 ranks"),
        (lambda one, _: DistributedDataParallel(one, init_sync=False), "Parallel over 4 of 4 ranks"),
        (lambda one, mesh: fully_shard(one, mesh=mesh), "HSDP"),
        (lambda one, _: FullyShardedDataParallel(one, device_id=torch.device("cpu")), "use fully_shard"),
        (
            lambda one, mesh: [
                fully_shard(one[0], mesh=mesh["rank"]),
                fully_shard(one[1], mesh=mesh["device"]),
            ],
            "different process groups",
        ),
    ],
)
def test_other_ways_of_splitting_are_refused(mesh, wrap, message):
    model = wrap(nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 4)), mesh)
    with pytest.raises(BadInput, match=message):
        find_group(model, is_among_ranks=True)


def test_the_module_inside_a_wrapper_is_a_device_of_its_own(mesh):
    wrapper = DistributedDataParallel(nn.Linear(2, 2), process_group=mesh.get_group("rank"), init_sync=False)
    assert find_group({"a": wrapper}, is_among_ranks=True).ranks == (2, 3)
    assert find_group(wrapper.module, is_among_ranks=True) == Group()


def test_data_are_split_before_join_if_the_file_has_the_devices(mesh, tmp_path):
    (file := tmp_path / "network.toml").write_text("devices = 2")
    assert Context().run(hearsay.shard, list(range(10)), contiguous=True, file=file) == [7, 8]


def test_a_lossy_radio_is_refused():
    with pytest.raises(BadInput, match=r"radio\.kind = digital: .*; use ideal"):
        require_separable(scripted())


def test_ranks_that_have_mixed_differently_fail(monkeypatch):
    monkeypatch.setattr(Group, "gather", lambda _, value: [value, value + 1])
    with pytest.raises(RunError, match="mixed different neighbours"):
        rehearse(scripted(devices=1, local_steps=1), script=lambda _: hearsay.join(nn.Linear(2, 2)).step())


def test_the_state_of_another_shard_is_refused():
    def script(_):
        with hearsay.join(nn.Linear(2, 2)) as peer:
            peer._rounds.group = Group(is_sharded=True, rank=1)
            state, peer._rounds.group = peer.state_dict(), Group(is_sharded=True)
            peer.load_state_dict(state)

    with pytest.raises(BadInput, match="got the shard of rank 1"):
        rehearse(scripted(devices=1), script=script)
