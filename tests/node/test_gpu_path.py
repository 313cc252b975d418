"""Parameters on a GPU: with a real one, and with a stand-in that is as strict."""

from contextlib import contextmanager, nullcontext
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st

from hearsay.doctor.gpu_runs import TOLERANCE
from node.radio.packets import decode_packets, encode_packets, finite
from node.transport.lender import Lender
from node.transport.payloads import BufferPool, in_host_memory
from node.transport.shared_memory import MIN_BYTES
from protocol.experiment.sections.radio import Analog, Radio
from protocol.wire.codecs.codec import Layout, decode, encode, finite_packets
from tests.support import devices
from tests.support.devices import NUM_VALUES, experiment_of, live_together, ring
from tests.support.ether import Ether
from tests.support.gpu import GPU, NOT_SUPPORTED, StandIn, install
from tests.support.gpu_host import needs_gpus
from tests.support.schedules import average, random_tree, ring_places, tree_places

FADING = Radio(coherence_packets=2)
ANALOG = Radio(kind="analog", coherence_packets=2)
DIFFERENCES = ANALOG.model_copy(update={"analog": Analog(payload="differences", refresh_rounds=3)})
TURNED = ANALOG.model_copy(update={"analog": Analog(gain_error_variance=0.1)})
ACCEPTING = Radio(coherence_packets=2, bad_packets="accept")
ARQ = Radio(coherence_packets=2, arq="selective_repeat", max_attempts=3)


def remote(x):
    return torch.from_numpy(x).to(GPU)


@contextmanager
def on_stand_in():
    """Let simulated devices have their parameters on the stand-in, which each of their threads must enter."""
    run, made, found = Ether.run, [], set()

    def fresh():
        made.append(torch.zeros(NUM_VALUES, device=GPU))
        return made[-1]

    def live(program):
        with StandIn():
            result = program()
            found.update(x.device for x in made)
        return result

    with StandIn(), pytest.MonkeyPatch.context() as patch:
        patch.setattr(devices, "fresh", fresh)
        patch.setattr(
            Ether, "run", lambda ether, of: run(ether, {k: partial(live, of[k]) for k in of}, threads=True)
        )
        yield
    assert found == {GPU}


def bits(pasts):
    return {device: [x.tobytes() for x in past.x] for device, past in pasts.items()}


@pytest.mark.parametrize(
    "experiment",
    [
        experiment_of(FADING),
        experiment_of(FADING, codec="float16"),
        experiment_of(FADING, codec="int8", gossip_steps=2),
        experiment_of(ACCEPTING),
        experiment_of(ARQ, step=0.5),
        experiment_of(FADING.model_copy(update={"symmetric": False}), staleness_rounds=2),
        experiment_of(ARQ.model_copy(update={"symmetric": False}), staleness_rounds=2),
        experiment_of(ANALOG),
        experiment_of(TURNED),
        experiment_of(DIFFERENCES, gossip_steps=2),
    ],
    ids=[
        "float32",
        "float16",
        "int8",
        "accept",
        "arq",
        "stale",
        "stale arq",
        "analog",
        "turned",
        "differences",
    ],
)
def test_gossip_on_gpu_matches_cpu(experiment):
    here = live_together(Ether(4), experiment, ring(4), 3)
    with on_stand_in():
        assert bits(live_together(Ether(4), experiment, ring(4), 3)) == bits(here)


@pytest.mark.parametrize("codec", ["float32", "int8"])
@pytest.mark.parametrize("kind", ["tree", "ring"])
def test_allreduce_on_gpu_matches_cpu(kind, codec):
    experiment = experiment_of(FADING, devices=6, codec=codec, kind=kind, chunks=3, step=0.5)
    places = tree_places(random_tree(6, seed=1)) if kind == "tree" else ring_places([3, 1, 0, 4, 5, 2])
    here = average(experiment, places)
    with on_stand_in():
        assert bits(average(experiment, places)) == bits(here)


@settings(derandomize=True, deadline=None)
@given(
    st.sampled_from(["float32", "float16", "int8", "fp8"]),
    st.integers(1, 300),
    st.integers(16, 64) | st.integers(250, 280),
    st.booleans(),
    st.integers(0, 2**32),
)
def test_codecs_on_gpu_and_cpu_agree(kind, num, packet_bytes, checked, seed):
    layout, rng = Layout(kind, num, packet_bytes, checked), np.random.default_rng(seed)
    x = np.float32(10.0 ** rng.integers(-6, 7)) * rng.standard_normal(num, dtype=np.float32)
    x[rng.random(num) < 0.3] = 0
    payload, theirs = np.zeros((2, layout.payload_bytes), dtype=np.uint8)
    encode(x, layout, payload, np.random.default_rng(seed))
    with StandIn():
        encode_packets(remote(x), layout, theirs, np.random.default_rng(seed))
        assert np.array_equal(theirs, payload)
        assert np.array_equal(
            decode_packets(payload, layout, like=remote(x)).cpu().numpy(), decode(payload, layout)
        )
        x[rng.integers(num)] = rng.choice([np.nan, np.inf, -np.inf])
        assert np.array_equal(finite(remote(x), layout), finite_packets(x, layout))


@pytest.mark.parametrize("kind", ["float16", "int8", "fp8"])
@pytest.mark.parametrize("impossible", [np.nan, np.inf, -np.inf])
def test_non_finite_values_are_detected(kind, impossible):
    layout = Layout(kind, 100, 32, checked=True)
    x, payload = np.ones(100, dtype=np.float32), np.zeros(layout.payload_bytes, dtype=np.uint8)
    x[layout.values(1)] = impossible
    wanted = np.arange(layout.num_packets) != 1
    with StandIn():
        encode_packets(remote(x), layout, payload, np.random.default_rng(0))
        assert np.array_equal(finite_packets(decode(payload, layout), layout), wanted)
        assert np.array_equal(finite(decode_packets(payload, layout, like=remote(x)), layout), wanted)


SOFTMAX = ("data.kind=digits", "model.kind=mlp", "model.hidden=[]", "rounds=6", "training.local_steps=5")


@pytest.mark.gpu
@pytest.mark.processes
@needs_gpus(1)
@pytest.mark.parametrize("settings", [(), ("codec.kind=float16",)], ids=["float32", "float16"])
def test_run_on_real_gpu_matches_cpu(whole_run, settings):
    there = whole_run(*SOFTMAX, *settings, "resources.gpus=[0]")
    here = whole_run(*SOFTMAX, *settings, "resources.gpus=none")
    assert "GPU 0, " in there.table
    assert ": devices 0, 1, 2, 3, " in there.table
    mine, theirs = there.parameters(), here.parameters()
    assert mine.keys() == theirs.keys()
    # A number halfway between two float16 numbers may be rounded to either: 2^-11 of it in each round.
    tolerance = TOLERANCE + (6 * 2**-11 if settings else 0)
    for name, x in theirs.items():
        np.testing.assert_allclose(mine[name], x, rtol=0, atol=tolerance)
        assert np.abs(x).max() > 100 * TOLERANCE  # it has learned something
    # Losses do not depend on the values in a frame.
    for key in ("packets_lost", "bit_errors", "bytes_sent", "joules", "air_s"):
        assert there.summary[key] == here.summary[key]


@pytest.mark.gpu
@pytest.mark.processes
@needs_gpus(1)
@pytest.mark.parametrize(
    "settings",
    [
        (),
        ("data.kind=digits", "model.kind=cnn", "training.optimiser=adamw", "training.learning_rate=0.001"),
        ("aggregation.kind=tree", "codec.kind=int8"),
        ("radio.kind=analog", "radio.analog.payload=differences", "training.calibration_rounds=1"),
        ("transport.kind=memory",),
        ("transport.kind=gloo",),
    ],
    ids=["mlp", "cnn", "tree", "analog", "memory", "gloo"],
)
def test_run_on_real_gpu_is_reproducible(whole_run, settings):
    first = whole_run(*settings, "resources.gpus=[0]")
    again = whole_run(*settings, "resources.gpus=[0]", "name=again")
    assert first.summary["rounds"] == again.summary["rounds"] == 6
    mine, theirs = first.parameters(), again.parameters()
    assert len(mine) == 4
    assert all(np.array_equal(mine[name], theirs[name]) for name in theirs)
    assert first.summary["frames_missing_wall"] == 0


@pytest.mark.gpu
@pytest.mark.processes
@needs_gpus(1)
@pytest.mark.parametrize(
    "settings",
    [
        ("method=exact_diffusion", "training.schedule=cosine", "validation.fraction=0.2"),
        ("method=scaffold",),
        ("method=fedavg", "data.clients=12", "training.optimiser=adamw", "training.learning_rate=0.001"),
        ("aggregation.overlap_steps=1",),
    ],
    ids=["correction", "scaffold", "clients", "overlap"],
)
def test_graphs_in_workers_and_processes_equal_ordinary_steps(whole_run, settings):
    settings = (*settings, "training.local_steps=3", "resources.gpus=[0]")
    ordinary = whole_run(*settings, "resources.cuda_graphs=never").parameters()
    for size in (1,) if "overlap" in settings[0] else (1, 4):  # no worker can overlap
        run = whole_run(*settings, "resources.cuda_graphs=always", f"resources.devices_per_process={size}")
        assert "cuda_graphs" not in run.table + str(run.summary["warnings"])  # it would say that it has none
        replayed = run.parameters()
        assert replayed.keys() == ordinary.keys()
        assert all(np.array_equal(replayed[name], x) for name, x in ordinary.items())


@pytest.mark.gpu
@needs_gpus(1)
@pytest.mark.parametrize("kind", ["float32", "float16", "int8", "fp8"])
def test_codec_on_real_gpu(kind):
    layout, x = (
        Layout(kind, 10_000, 256, checked=True),
        np.random.default_rng(1).standard_normal(10_000, np.float32),
    )
    there, payload = torch.from_numpy(x).to(GPU), np.zeros(layout.payload_bytes, dtype=np.uint8)
    encode(x, layout, payload, np.random.default_rng(2))
    [outgoing] = BufferPool(layout.payload_bytes, in_host_memory).take(1)
    assert torch.from_numpy(outgoing.payload).is_pinned()
    assert torch.from_numpy(Lender(1, shares_memory=True).allocate(MIN_BYTES).payload).is_pinned()
    encode_packets(there, layout, outgoing.payload, np.random.default_rng(2))
    assert np.array_equal(outgoing.payload, payload)
    assert np.array_equal(decode_packets(payload, layout, like=there).cpu().numpy(), decode(payload, layout))


@pytest.mark.gpu
@pytest.mark.processes
@needs_gpus(2)
def test_run_on_two_real_gpus(whole_run):
    run = whole_run("devices=4", "resources.gpus=[0, 1]", "resources.devices_per_gpu=2")
    assert len(run.parameters()) == 4
    for gpu in (0, 1):
        assert f"GPU {gpu}, " in run.table


@pytest.mark.parametrize("code", [0, NOT_SUPPORTED])
def test_shared_buffers_are_page_locked_while_they_live(monkeypatch, code):
    locked, unlocked = [], []

    def register(address, size, flags):
        locked.append((torch.cuda.current_device(), address, size))
        return code

    install(monkeypatch)
    runtime = SimpleNamespace(cudaHostRegister=register, cudaHostUnregister=unlocked.append)
    monkeypatch.setattr(torch.version, "cuda", "13.0")
    monkeypatch.setattr(torch.cuda, "cudart", lambda: runtime)
    monkeypatch.setattr(torch.cuda, "device", nullcontext)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 3)
    monkeypatch.setattr(torch.cuda, "memory_reserved", lambda gpu: gpu == 1)
    lender = Lender(1, shares_memory=True)
    lender.allocate(MIN_BYTES)  # before the process uses a GPU
    with StandIn():
        outgoing = lender.allocate(MIN_BYTES + 1)
    address = outgoing.shared.payload.ctypes.data
    assert (locked, unlocked) == ([(1, address, MIN_BYTES + 1)], [])
    del outgoing
    assert unlocked == ([] if code else [address])
