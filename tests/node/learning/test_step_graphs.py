"""Local steps that are replayed as CUDA graphs have the bits of ordinary steps."""

from copy import deepcopy
from functools import partial

import numpy as np
import pytest
import torch
from torch import nn

from node.host import processor
from node.host.turns import TurnScheduler, pass_turn
from node.learning import step_graphs
from node.learning.global_state.device_globals import DeviceGlobals
from node.learning.model.flat_model import flatten
from node.learning.source import InMemory, Share
from node.learning.step_graphs import MAX_GRAPHS, StepGraphs
from node.learning.supervised import Classification, MultiLabel, Regression
from node.learning.task import Samples
from node.learning.training import Trainer
from node.workloads.models.build import build
from node.workloads.models.tabular import Tabular
from protocol.experiment.sections.learning import Model, Training
from protocol.experiment.sections.resources import STREAMS_PER_WORKER
from tests.support.gpu_host import needs_gpus

pytestmark = [
    pytest.mark.gpu,
    needs_gpus(1),
    pytest.mark.filterwarnings("ignore:.*does not have a deterministic implementation"),
]
GPU = torch.device("cuda", 0)
SHAPE = (1, 8, 8)
NUM_CLASSES = 3
ROUNDS = 4


@pytest.fixture(autouse=True)
def reproducible(monkeypatch):
    """Compute as a device does, and leave torch's settings to the other tests as they were."""
    monkeypatch.setenv("CUBLAS_WORKSPACE_CONFIG", ":4096:8")
    was_deterministic = torch.are_deterministic_algorithms_enabled()
    processor._compute_as_on_a_cpu()
    yield
    torch.use_deterministic_algorithms(was_deterministic)


def samples_of(size, seed, task=None):
    generator = torch.Generator().manual_seed(seed)
    x = torch.randn(size, *SHAPE, generator=generator)
    y = torch.randint(NUM_CLASSES, (size,), generator=generator)
    if isinstance(task, MultiLabel | Regression):
        y = nn.functional.one_hot(y, NUM_CLASSES).float()
    return InMemory(x, y)


def network(*layers, dropout=0.3):
    """Return a convolution with BatchNorm and dropout, some layers, and a linear one."""
    torch.manual_seed(0)
    first = [nn.Conv2d(1, 4, 3, padding=1), nn.BatchNorm2d(4), nn.Dropout(dropout)]
    module = nn.Sequential(*first, *deepcopy(layers), nn.Flatten())
    with torch.no_grad():
        width = module.eval()(torch.zeros(2, *SHAPE)).shape[1]
    return module.append(nn.Linear(width, NUM_CLASSES)).train()


class Device:
    """A trainer on the GPU, which counts how often the Python code of its model runs."""

    def __init__(self, module, training, *, graphs, task=None, number=0):
        self.model = flatten(deepcopy(module), Model()).on(GPU)
        self.num_passes = 0
        self.model.module.register_forward_pre_hook(self._count)
        share = Share(*[samples_of(23, number, task)] * 2).on(GPU)
        self.trainer = Trainer(
            self.model, share, training, task or Classification(), seed=1, device=number, num_rounds=ROUNDS
        )
        if graphs:
            self.trainer.graphs = StepGraphs(
                self.model.module, is_requested=graphs == "requested", on_queued=pass_turn
            )
        self.losses = []

    def _count(self, *_):
        self.num_passes += 1

    def train(self, *, seed=0, with_bias=False, before_round=lambda device, round_: None):
        torch.cuda.manual_seed(seed)
        generator = torch.Generator().manual_seed(seed)
        for round_ in range(ROUNDS):
            before_round(self, round_)
            bias = torch.randn(len(self.model.parameters), generator=generator).div(100).to(GPU)
            trained = self.trainer.local_sgd(5, bias=bias if with_bias else None, round_=round_)
            self.losses.append(trained.loss)
            self.model.parameters.mul_(0.99)  # in place of an exchange
        self.next_draw = torch.rand(1, device=GPU).item()
        return self

    @property
    def bits(self):
        tensors = self.model.module.state_dict().values()
        return [self.losses, self.next_draw, *(one.cpu().numpy().tobytes() for one in tensors)]


def both(module, training=None, *, task=None, graphs="auto", **options):
    """Return a device that has trained with graphs, after a comparison with one without."""
    training = training or Training(batch_size=4, learning_rate=0.01)
    ordinary, replayed = (
        Device(module, training, graphs=one, task=task).train(**options) for one in (None, graphs)
    )
    assert np.isfinite(ordinary.losses).all()
    assert replayed.bits == ordinary.bits
    assert ordinary.num_passes >= 5 * ROUNDS
    return replayed


FEATURES = [
    [{}, {"momentum": 0.9}, {"momentum": 0.9, "reset_momentum": True}, {"optimiser": "adamw"}],
    [{}, {"schedule": "cosine"}, {"schedule": "cosine", "warmup_steps": 3}],
    [{}, {"local_epochs": 1}],
    [{}, {"proximal": 0.1}],
    [{}, {"clip_norm": 0.5}],
    [{}, {"sam_radius": 0.05}],
    [{}, {"weight_decay": 0.01}],
    [{}, {"precision": "bfloat16"}],
]


@pytest.mark.parametrize("seed", range(12))
def test_features_combine_with_graphs(seed):
    rng = np.random.default_rng(seed)
    settings = {"batch_size": 4, "learning_rate": 0.01}
    for choices in FEATURES:
        settings |= choices[rng.integers(len(choices))]
    task = (Classification, MultiLabel, Regression)[seed % 3]()
    device = both(network(), Training(**settings), task=task, with_bias=seed % 2 == 0)
    # Each shape of a batch is tried once, and captured once.
    assert device.num_passes == (4 if "local_epochs" in settings else 2)


@pytest.mark.parametrize("kind", ["mlp", "cnn", "resnet20", "vit", "tabular"])
def test_built_in_models_are_replayed(kind):
    if kind == "tabular":
        module = Tabular(64, [0, 5, 9], [8], [(0.0, 1.0)] * NUM_CLASSES, damps_gradients=True)
    else:
        module = build(Model(kind=kind), SHAPE, NUM_CLASSES, seed=1).module
    assert both(module).num_passes == 2


def as_sequence(*layers):
    return nn.Sequential(nn.Flatten(2), *layers)


LAYERS = {
    "activations": lambda: nn.Sequential(nn.PReLU(), nn.RReLU(), nn.GELU(), nn.ELU(), nn.Mish(), nn.GLU()),
    "norms": lambda: nn.Sequential(
        nn.InstanceNorm2d(4, track_running_stats=True),
        nn.LayerNorm(8),
        nn.RMSNorm(8),
        nn.LocalResponseNorm(2),
    ),
    "dropout": lambda: nn.Sequential(nn.Dropout2d(), nn.AlphaDropout(), nn.FeatureAlphaDropout()),
    "pooling": lambda: nn.Sequential(nn.AvgPool2d(2), nn.MaxPool2d(2), nn.AdaptiveAvgPool2d(1)),
    "resizing": lambda: nn.Sequential(
        nn.Upsample(scale_factor=2), nn.PixelShuffle(2), nn.ConvTranspose2d(1, 2, 3), nn.ZeroPad2d(1)
    ),
    "interpolation": lambda: nn.Sequential(
        nn.Upsample(scale_factor=2, mode="bilinear"), nn.ReplicationPad2d(1)
    ),
    "attention": lambda: as_sequence(nn.TransformerEncoderLayer(64, 2, 16, batch_first=True)),
    "frozen": lambda: nn.Conv2d(4, 4, 1).requires_grad_(False),
}


@pytest.mark.parametrize("name", LAYERS)
def test_layers_of_torch_keep_their_bits(name):
    assert both(network(LAYERS[name]())).num_passes == 2


def test_sampled_clients_of_any_size():
    def draw(device, round_):
        device.trainer.stand_in(samples_of(9 + round_ % 2, round_), 1.5, device=round_, round_=round_)

    training = Training(batch_size=4, learning_rate=0.01, local_epochs=1, optimiser="adamw")
    assert both(network(), training, before_round=draw).num_passes == 6  # batches of 4, 1 and 2


def test_tensors_that_were_replaced_get_new_graphs():
    def reload(device, round_):
        if round_ == 2:
            # These keep the old memory, so that the new tensors have other addresses.
            device.replaced = [one.detach() for one in device.model.state_dict()["local"].values()]
            device.model.load_state_dict(device.model.copy_state())

    assert both(network(), before_round=reload).num_passes == 4


def test_number_of_graphs_is_limited():
    device = Device(network(), Training(batch_size=64, learning_rate=0.01), graphs="auto")
    for size in range(2, MAX_GRAPHS + 3):
        device.trainer.stand_in(samples_of(size, 0), 1.0, device=0, round_=0)
        device.trainer.local_sgd(5)
    assert device.num_passes == 2 * MAX_GRAPHS + 5


def test_devices_of_a_worker_do_not_disturb_each_other():
    """There are more devices than streams, so some share memory and a generator."""
    training = Training(batch_size=4, learning_rate=0.01, local_epochs=1, momentum=0.9)
    module = network(nn.Conv2d(4, 32, 3), nn.Dropout2d())
    numbers = range(2 * STREAMS_PER_WORKER + 1)
    found = {}

    def train(number, graphs):
        found[number, graphs] = Device(module, training, graphs=graphs, number=number).train(seed=number)

    for number in numbers:
        train(number, None)
    TurnScheduler().run([partial(train, number, "auto") for number in numbers], DeviceGlobals)
    for number in numbers:
        assert found[number, "auto"].bits == found[number, None].bits
        assert found[number, "auto"].num_passes == 4


@pytest.mark.parametrize("graphs", ["auto", "requested"])
def test_steps_that_wait_for_the_gpu_stay_ordinary(monkeypatch, graphs):
    warnings = []
    monkeypatch.setattr(step_graphs, "warn", warnings.append)
    assert both(network(nn.BatchNorm2d(4, momentum=None)), graphs=graphs).num_passes == 5 * ROUNDS
    assert ["waits for the GPU" in one for one in warnings] == [True] * (graphs == "requested")


def test_a_capture_without_memory_leaves_ordinary_steps():
    def fail_in_capture(device, round_):
        def allocate(*_):
            if device.trainer.graphs and device.num_passes == 2:
                raise torch.OutOfMemoryError

        if round_ == 0:
            device.model.module[3].register_forward_hook(allocate)

    assert both(network(), before_round=fail_in_capture).num_passes == 5 * ROUNDS + 1


def test_sparse_gradients_are_not_captured():
    module = nn.Embedding(3, 2, sparse=True).to(GPU)
    graphs = StepGraphs(module, is_requested=False, on_queued=pass_turn)
    indices = torch.tensor([0, 2], device=GPU)

    def passes(batch):
        module.zero_grad()
        loss = module(batch.x).sum()
        loss.backward()
        return loss.detach()

    with graphs.queueing():
        for _ in range(3):
            graphs.run(passes, Samples(indices, indices))
    assert module.weight.grad.is_sparse


@pytest.mark.parametrize(("graphs", "num_passes"), [("auto", 5 * ROUNDS), ("requested", 2)])
def test_large_steps_get_graphs_only_on_request(monkeypatch, graphs, num_passes):
    monkeypatch.setattr(step_graphs, "MAX_GRAPH_BYTES", 1000)
    assert both(network(), graphs=graphs).num_passes == num_passes
