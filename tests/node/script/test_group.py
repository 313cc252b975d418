"""Which models and settings make a device of several ranks; whole runs are in tests/runs."""

from contextvars import Context

import pytest
import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import FullyShardedDataParallel, fully_shard
from torch.distributed.tensor.parallel import ColwiseParallel, parallelize_module
from torch.nn.parallel import DistributedDataParallel
from torch.testing._internal.distributed.fake_pg import FakeStore

import hearsay
from node.script.group import Group, exchanges_shards, find_group, require_several_devices
from node.script.shard_record import Position
from protocol.errors import BadInput, RunError
from protocol.experiment.sharding import Sharding
from protocol.wire.frame import Kind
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
        (
            lambda one, mesh: parallelize_module(one[0], mesh["rank"], ColwiseParallel(), src_data_rank=None),
            "tensor parallel",
        ),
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
        require_several_devices(find_group(model), 4)


def test_the_module_inside_a_wrapper_is_a_device_of_its_own(mesh):
    wrapper = DistributedDataParallel(nn.Linear(2, 2), process_group=mesh.get_group("rank"), init_sync=False)
    assert find_group({"a": wrapper}).ranks == (2, 3)
    assert find_group(wrapper.module) == Group()


def test_data_are_split_before_join_if_the_file_has_the_devices(mesh, tmp_path):
    (file := tmp_path / "network.toml").write_text("devices = 2")
    assert Context().run(hearsay.shard, list(range(10)), contiguous=True, file=file) == [7, 8]


def test_first_rank_takes_over_where_shards_could_mix_differently(mesh):
    ideal = scripted(radio={"kind": "ideal"})
    group = find_group(fully_shard(nn.Linear(4, 4), mesh=mesh["rank"]))
    assert exchanges_shards(group, ideal)
    assert not exchanges_shards(group, scripted())
    assert not exchanges_shards(find_group(fully_shard(nn.Linear(4, 4), mesh=mesh)), ideal)


def test_ranks_that_have_mixed_differently_fail(monkeypatch):
    monkeypatch.setattr(Group, "gather", lambda _, value: [value, value + 1])
    with pytest.raises(RunError, match="mixed different neighbours"):
        rehearse(scripted(devices=1, local_steps=1), script=lambda _: hearsay.join(nn.Linear(2, 2)).step())


@pytest.mark.parametrize("kind", ["gossip", "tree"])
def test_replicas_that_have_missed_different_buckets_fail(kind):
    """Each run stands for one rank of both devices."""

    def compared_without(bucket):
        def script(device):
            with hearsay.join(nn.Linear(30, 3)) as peer:
                peer._rounds._ranks.group = Group(ranks=(0, 1))
                peer.step()
                compared[device] = peer._rounds._ranks._mixed

        def lets_through(sender, _, header):
            return (sender, header.kind, header.bucket) != (1, Kind.PARAMETERS, bucket)

        compared = {}
        rehearse(experiment, script=script, lets_through=lets_through)
        return compared[0]

    aggregation = {"kind": kind} | ({"chunks": 1} if kind == "tree" else {})
    sections = {"radio": {"kind": "ideal"}, "codec": {"packet_bytes": 64}, "transport": {"bucket_bytes": 64}}
    experiment = scripted(devices=2, local_steps=1, aggregation=aggregation, **sections)
    assert compared_without(None) == compared_without(None) != compared_without(2)


@pytest.mark.parametrize("is_hugging_face", [False, pytest.param(True, marks=pytest.mark.long)])
def test_the_ranks_of_a_device_get_equally_many_samples_of_a_stream(is_hugging_face, monkeypatch):
    def stream():
        rows = [{"n": n} for n in range(14)]
        if is_hugging_face:
            return pytest.importorskip("datasets").Dataset.from_list(rows).to_iterable_dataset()
        return iter(rows)

    def part(device, *rank):
        position = Position(device, Sharding(devices=2), *rank)
        monkeypatch.setattr("hearsay.shards.calls.find_position", lambda *_: position)
        return [row["n"] for row in Context().run(hearsay.shard, stream())]

    for device in range(2):
        whole, first, second = part(device), part(device, 0, 2), part(device, 1, 2)
        assert len(first) == len(second) == len(whole) // 2
        assert sorted(first + second) == whole[: 2 * len(first)]


def test_the_state_of_another_shard_is_refused():
    def script(_):
        with hearsay.join(nn.Linear(2, 2)) as peer:
            peer._rounds.group = Group(is_sharded=True, rank=1)
            state, peer._rounds.group = peer.state_dict(), Group(is_sharded=True)
            peer.load_state_dict(state)

    with pytest.raises(BadInput, match="got the shard of rank 1"):
        rehearse(scripted(devices=1), script=script)
