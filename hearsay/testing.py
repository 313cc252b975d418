"""Contract tests for custom components, to call from your own tests.

Each function raises `AssertionError` or `BadInput` if Hearsay could not use the component. A component is a
function, a class, an instance, or `"FILE:NAME"` as in an experiment file.

```python
# test_rules.py
from hearsay.testing import check_mixing_rule
from my_rules import median


def test_median():
    check_mixing_rule(median)
```
"""

import atexit
from collections.abc import Mapping
from contextlib import ExitStack
from functools import cache, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Literal
from warnings import warn

import numpy as np
import torch
from numpy.typing import ArrayLike

from coordinator.network.changing import sample_rounds
from coordinator.network.custom_components import custom_components_of
from coordinator.network.custom_graph import takes_round
from coordinator.network.graphs import build as build_graph
from coordinator.results.log.events import Consensus
from coordinator.results.sink import GIVEN
from hearsay.channel_contract import check_losses, check_qualities, check_sums
from hearsay.method_contract import Links, check_contract
from hearsay.objects.lending import Objects
from hearsay.policy_situations import PolicyTrial
from hearsay.settings import Part, Source, overrides, source
from node.aggregation.correction import custom_correction
from node.aggregation.exchanged_part import custom_choice
from node.learning.inputs import forward
from node.learning.optimiser import Optimiser
from node.learning.task import Samples, Task, as_numbers
from node.workloads.data.datasets import forget_data, open_data
from node.workloads.models.build import build
from node.workloads.tasks import create_task
from protocol.components.loader import call
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import load
from protocol.experiment.sections.aggregation import Aggregation, Codec
from protocol.experiment.sections.graph import Graph
from protocol.experiment.sections.learning import Data, Model, TaskSection, Training
from protocol.experiment.sections.radio import Analog, Radio
from protocol.partition import partition
from protocol.theory.fading_distributions import equally_likely_gains
from protocol.wire.codecs.number_format import custom_format

Options = Mapping[str, object] | None

SEED = 1


def check_data(part: Part, options: Options = None) -> None:
    """Check that a data set is consistent, and reproducible from its seed.

    Args:
        part: The component for `data.kind`.
        options: Its options.
    """
    data = Data(kind=_name(part, "data.kind"), options=options or {}, min_samples_per_device=1)
    experiment, summaries = Experiment(data=data, seed=SEED), []
    for _ in range(2):
        forget_data()
        summaries.append(open_data(experiment, "auto").summary)
    assert summaries[0] == summaries[1], "the same seed gives different samples or labels"


def check_partition(part: Part, options: Options = None) -> None:
    """Check that a partition is disjoint, gives every device samples, and is reproducible from its seed.

    Args:
        part: The component for `data.partition`.
        options: Its options.
    """
    labels, groups = np.arange(400) % 5, np.arange(400) % 20
    data = Data(partition=_name(part, "data.partition"), options=options or {}, min_samples_per_device=1)
    one, again = (partition(labels, 4, data, seed=SEED, groups=groups) for _ in range(2))
    assert all(map(np.array_equal, one, again)), "the same seed gives a different partition"


def check_model(
    part: Part,
    sample_shape: tuple[int, ...],
    num_classes: int = 10,
    options: Options = None,
    *,
    dtype: torch.dtype = torch.float32,
) -> None:
    """Check that a model is reproducible from its seed, takes samples, and has gradients for all parameters.

    Args:
        part: The component for `model.kind`.
        sample_shape: The shape of one sample.
        num_classes: The number of outputs.
        options: Its options.
        dtype: The type of the samples; `torch.int64` for tokens.
    """
    settings = Model(kind=_name(part, "model.kind"), options=options or {})
    one, again = (build(settings, sample_shape, num_classes, seed=SEED, sample_dtype=dtype) for _ in range(2))
    assert torch.equal(one.x, again.x), "the same seed gives different parameters; do not seed torch yourself"
    outputs = forward(one.module, torch.zeros(2, *sample_shape, dtype=dtype))
    assert len(outputs) == 2, f"two samples give {len(outputs)} outputs"
    outputs.sum().backward()  # type: ignore[no-untyped-call]
    idle = [name for name, p in one.module.named_parameters() if p.requires_grad and p.grad is None]
    assert not idle, f"no output depends on {', '.join(idle)}"


def check_task(part: Part, model: torch.nn.Module, data: Samples, options: Options = None) -> None:
    """Check that a task has a loss with gradients, and finite metrics that include its score.

    Args:
        part: The component for `task.kind`.
        model: A model for the task.
        data: Some samples for that model.
        options: Its options.
    """
    task: Task = create_task(TaskSection(kind=_name(part, "task.kind"), options=options or {}))
    loss = task.loss(model, data)
    assert loss.shape == (), f"the loss has the shape {tuple(loss.shape)}; return a mean"
    loss.backward()  # type: ignore[no-untyped-call]
    with torch.no_grad():
        metrics = task.evaluate(model, data)
        text = task.sample(model, data, torch.Generator().manual_seed(SEED))
    assert isinstance(text, str), f"sample returns {type(text).__name__}; return text"
    assert task.score in metrics, f"evaluate returns {', '.join(metrics)}, and not the score {task.score!r}"
    assert all(map(np.isfinite, as_numbers(metrics, task.score).values())), (
        f"a metric is not finite: {metrics}"
    )


def check_optimiser(part: Part, options: Options = None) -> None:
    """Check that an optimiser finds the nearby minimum of a quadratic loss.

    Args:
        part: The component for `training.optimiser`.
        options: Its options.
    """
    model = build(Model(kind="vector"), (4,), 4, seed=SEED)
    training = Training(
        optimiser=_name(part, "training.optimiser"), options=options or {}, learning_rate=0.01
    )
    optimiser = Optimiser(model, training)

    def gradient() -> torch.Tensor:
        optimiser.zero_grad()
        loss = (forward(model.module, torch.zeros(1, 4)) - 1).square().sum()
        loss.backward()  # type: ignore[no-untyped-call]
        return loss.detach()

    for _ in range(2000):
        optimiser.step(gradient)
    assert (model.x - 1).abs().max() < 0.1, f"2,000 steps from 0 towards 1 end at {model.x.tolist()}"


def check_mixing_rule(part: Part, options: Options = None) -> None:
    """Check that a mixing rule preserves consensus, and does not depend on the order of neighbours.

    Args:
        part: The component for `aggregation.rule`.
        options: Its options.
    """
    name, rng = _name(part, "aggregation.rule"), torch.Generator().manual_seed(SEED)
    own, neighbours, weights = (
        torch.randn(50, generator=rng),
        torch.randn(4, 50, generator=rng),
        torch.full((4,), 0.2),
    )

    def mix(own: torch.Tensor, neighbours: torch.Tensor) -> torch.Tensor:
        given = {"own": own, "neighbours": neighbours, "weights": weights}
        mixed = call("aggregation.rule", name, given, options or {})
        assert isinstance(mixed, torch.Tensor), f"returns {type(mixed).__name__}; return a tensor"
        assert mixed.shape == own.shape, f"returns the shape {tuple(mixed.shape)}; return {tuple(own.shape)}"
        return mixed

    agreed = mix(own.clone(), own.repeat(4, 1))
    assert torch.allclose(agreed, own, atol=1e-5), "parameters change although they are equal on all devices"
    one, other = mix(own.clone(), neighbours.clone()), mix(own.clone(), neighbours.flip(0))
    assert torch.allclose(one, other, atol=1e-5), "the result depends on the order of neighbours"


def check_method(
    part: Part,
    options: Options = None,
    *,
    server: bool = False,
    links: Links | None = None,
    values: Mapping[str, float] | None = None,
    gossip_steps: int | None = None,
) -> None:
    """Check that a method preserves consensus, approaches it despite packet loss, and resumes exactly.

    Its messages must be as it declares them. Four devices take part, and `step.experiment` has the defaults.

    Args:
        part: The component for `aggregation.method`.
        options: Its options.
        server: Whether to check it with a server instead of gossip. The global model must then approach the
            mean of the clients' models.
        links: The pairs of devices that gossip, such as `[(0, 1), (1, 2), (2, 3)]` for a method that needs a
            tree. By default, all pairs.
        values: What a policy passes to it in `step.decisions`, the same for all devices.
        gossip_steps: The gossip steps of a round. By default, a method that fails with one step passes with
            a warning if it works with two, as one with alternating steps does.
    """
    check = partial(
        check_contract,
        _name(part, "aggregation.method"),
        options or {},
        server=server,
        links=links,
        values=values,
        seed=SEED,
    )
    try:
        check(gossip_steps=1 if gossip_steps is None else gossip_steps)
    except Exception as error:  # a method whose second step is missing can fail in any way
        if server or gossip_steps is not None:
            raise
        check(gossip_steps=2)
        warn(f"the method needs aggregation.gossip_steps = 2; with one step: {error!r}", stacklevel=2)


def check_policy(part: Part, options: Options = None, *, experiment: Source | None = None) -> None:
    """Check that a policy keeps its limits, decides alike on all devices, and resumes exactly.

    The policy is called from the first round on, in ordinary rounds and in extreme ones: with deep fades,
    empty batteries, a device without links, and losses of 0. Nothing is trained.

    Args:
        part: The component for `policy.kind`.
        options: Its options.
        experiment: The experiment that it is made for, as a file or as settings, such as
            `{"aggregation.kind": "server"}`. By default, eight devices with an energy budget are tried in
            gossip and with a server.
    """
    usual = [{"aggregation.kind": kind, "budget.joules": 100.0} for kind in ("gossip", "server")]
    settings = {f"policy.{name}": value for name, value in (options or {}).items()} | {"policy.kind": part}
    for one in usual if experiment is None else [experiment]:
        loaded = load(source(one, _objects().name), overrides(settings, _objects().name))
        with custom_components_of(loaded, "graph", "radio", "policy"):
            PolicyTrial(loaded).check()


def check_correction(part: Part, options: Options = None) -> None:
    """Check that a correction does not move devices that have agreed on a minimum.

    Args:
        part: The component for `aggregation.correction`.
        options: Its options.
    """
    correction = custom_correction(_name(part, "aggregation.correction"), options or {})
    x = torch.ones(5)
    for _ in range(3):
        after = correction.after(x.clone(), x.clone(), x.clone(), 0.5)
        assert torch.allclose(after, x), f"stationary parameters move to {after.tolist()}"
    bias = correction.bias
    assert bias is None or bias.abs().max() == 0, "stationary parameters give a bias"


def check_compressor(part: Part, options: Options = None) -> None:
    """Check that a number format preserves 0, and approximates all values in [-1, 1].

    Args:
        part: The component for `codec.kind`.
        options: Its options.
    """
    codec = Codec(kind=_name(part, "codec.kind"), options=options or {})
    number_format = custom_format(codec.kind, codec.options)
    x = np.linspace(-1, 1, 2001, dtype=np.float32)
    codes = number_format.encode(x, np.random.default_rng(SEED))
    assert codes.dtype == np.uint8, f"encode returns {codes.dtype}; return uint8"
    assert codes.shape == x.shape, f"encode returns the shape {codes.shape}; return {x.shape}"
    error = np.abs(number_format.decode(codes) - x)
    assert error.max() < 0.25, f"{x[error.argmax()]:.3g} is decoded with an error of {error.max():.2g}"
    zeros = number_format.decode(number_format.encode(np.zeros(99, np.float32), np.random.default_rng(SEED)))
    assert np.abs(zeros).mean() < 0.01, "zeros are decoded as non-zero values"


def check_parameters(part: Part, options: Options = None) -> None:
    """Check that a selection of parameters is reproducible, has a constant size, and covers all of them.

    Args:
        part: The component for `codec.parameters`.
        options: Its options.
    """
    name = _name(part, "codec.parameters")
    codec, reached, size = Codec(parameters=name, options=options or {}), np.zeros(60, np.bool_), 0
    for round_ in range(1000):
        chosen, again = (custom_choice(name, codec, len(reached), SEED, round_) for _ in range(2))
        assert np.array_equal(chosen, again), f"two devices choose different parameters in round {round_}"
        assert len(chosen) == (size := size or len(chosen)), f"{size} indices, then {len(chosen)}"
        reached[chosen] = True
    assert reached.all(), f"parameter {reached.argmin()} is not exchanged in 1000 rounds"


def check_graph(
    part: Part, options: Options = None, *, directed: bool = False, weights: str = "metropolis"
) -> None:
    """Check that a graph of eight devices is reproducible from its seed, and connected unless it changes.

    Args:
        part: The component for `graph.kind`.
        options: Its options.
        directed: Whether the edges are directed.
        weights: The value of `graph.weights`. With `"given"`, gossip must also converge.
    """
    graph = Graph(kind=_name(part, "graph.kind"), options=options or {}, directed=directed, weights=weights)
    if takes_round(graph) or weights == "given":
        changing = graph.model_copy(update={"changes": True})
        sample_rounds(Experiment(seed=SEED, devices=8, rounds=100, graph=changing), None)
        return
    one, again = (build_graph(graph, 8, seed=SEED) for _ in range(2))
    assert one.edges == again.edges, "the same seed gives different edges"


def check_path_loss(part: Part, options: Options = None, *, num_devices: int = 4) -> None:
    """Check that a path loss is a number for every link, and the same whenever it is called.

    One that depends only on the distance must be larger at 1 km than at 1 m.

    Args:
        part: The component for `radio.path_loss`.
        options: Its options.
        num_devices: The number of devices, whose links are tried in three rounds.
    """
    check_losses(Radio(path_loss=_name(part, "radio.path_loss"), options=options or {}), num_devices, SEED)


def check_channel(
    part: Part,
    options: Options = None,
    *,
    num_devices: int = 4,
    server: bool = False,
    values: Mapping[str, ArrayLike] | None = None,
) -> None:
    """Check that a digital channel gives every used link a valid quality, repeats, and resumes exactly.

    It is tried in rounds in which all devices send, some, and none.

    Args:
        part: The component for `radio.channel`.
        options: Its options.
        num_devices: The number of devices.
        server: Whether device 0 is a server. Otherwise the devices gossip on a complete graph.
        values: The `values` of a policy that it reads, each with one number or one for each device.
    """
    radio = Radio(channel=_name(part, "radio.channel"), options=options or {})
    aggregation = Aggregation(kind="server" if server else "gossip")
    experiment = Experiment(seed=SEED, devices=max(num_devices, 1), radio=radio, aggregation=aggregation)
    check_qualities(experiment, values or {})


def check_transceiver(
    part: Part,
    options: Options = None,
    *,
    num_devices: int = 4,
    server: bool = False,
    max_error: float = 0.01,
    power_limit: Literal["peak", "mean"] = "peak",
) -> None:
    """Check that an analog transceiver estimates the sum, adds noise, keeps the power limit, and repeats.

    Args:
        part: The component for `radio.transceiver`.
        options: Its options.
        num_devices: The number of devices. Device 0 receives from one of the others, and from all.
        server: Whether it is written only for a server, where all weights are 1.
        max_error: The relative squared error that the estimate may have at a mean SNR of 80 dB.
        power_limit: The value of `radio.analog.power_limit`. Only a run checks a limit on the mean.
    """
    name = _name(part, "radio.transceiver")
    radio = Radio(
        kind="analog", transceiver=name, options=options or {}, analog=Analog(power_limit=power_limit)
    )
    check_sums(radio, num_devices, SEED, server=server, max_error=max_error)


def check_fading(part: Part, options: Options = None) -> None:
    """Check that a fading model is a quantile function of power gains with mean 1.

    Args:
        part: The component for `radio.fading`.
        options: Its options.
    """
    equally_likely_gains(Radio(fading=_name(part, "radio.fading"), options=options or {}).fade)


def check_sink(part: Part, options: Options = None) -> None:
    """Check that a sink consumes all rounds or events of a short run.

    Args:
        part: The component for `log.sinks`.
        options: Its options.
    """
    measured = [Consensus(round=k, distance=1 / (k + 1), devices=8) for k in range(3)]
    events = iter([event.model_dump(mode="json") for event in measured])
    rounds = iter([{"round": k, "loss": 1 / (k + 1), "accuracy": k / 3} for k in range(3)])
    with TemporaryDirectory() as folder:
        given = dict(zip(GIVEN, (events, rounds, {"name": "test"}, Path(folder)), strict=True))
        call("log.sinks", _name(part, "log.sinks"), given, options or {})
    assert not list(events) or not list(rounds), "returns before the run is over; read all rounds or events"


@cache
def _objects() -> Objects:
    """Return the objects of all checks; their temporary folder has no samples, and ends with the process."""
    atexit.register((stack := ExitStack()).close)
    return Objects(stack)


def _name(part: Part, key: str) -> str:
    return _objects().name(part, key)
