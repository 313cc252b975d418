"""Scripts in rehearsed runs: the same round as the built-in trainer, with the models that users have."""

import io
from contextlib import contextmanager

import numpy as np
import pytest
import safetensors.torch
import torch
from torch import nn
from torch.nn.functional import cross_entropy

from coordinator.control.server import MAX_MESSAGE_BYTES
from hearsay import join
from node.script.model import adopt
from node.script.optimisers import BiasHook
from node.script.plain_torch import plain_torch
from protocol.errors import BadInput, HearsayError
from tests.support.gpu import CPU, GPU, StandIn, from_dlpack, on_device
from tests.support.rehearsal import experiment_of, rehearse, scripted
from tests.support.scripts import assert_equals_built_in_trainer, batch_of, flat, seeded_mlp, train


@pytest.mark.parametrize(
    "changes",
    [
        {"training": {"momentum": 0.5}},  # exact diffusion
        {"codec": {"kind": "rotated", "packet_bytes": 80}, "radio": {"tx_power_dbm": -5}},
        {"aggregation": {"method": "gradient_tracking"}},
        {"aggregation": {"kind": "tree", "correction": "outer", "epoch_rounds": 4}},
        {"aggregation": {"kind": "server"}},
        pytest.param({"aggregation": {"kind": "server", "clusters": 2}}, marks=pytest.mark.long),
        pytest.param(
            {"aggregation": {"kind": "server"}, "radio": {"kind": "analog"}}, marks=pytest.mark.long
        ),
        {"aggregation": {"rule": "median"}, "graph": {"kind": "complete"}, "codec": {"parameters": "turns"}},
        {"radio": {"kind": "analog"}, "graph": {"kind": "random_pairs"}},
        pytest.param({"policy": {"kind": "tests.support.policies:triggered"}}, marks=pytest.mark.long),
    ],
    ids=str,
)
def test_script_with_the_same_batches_ends_with_the_bits_of_the_built_in_trainer(changes):
    assert_equals_built_in_trainer(changes)


def odd_model(seed, dtype):
    """Return a model with frozen, tied and transposed weights, statistics and a random constant."""
    model = seeded_mlp(seed)
    first, second = nn.Linear(3, 3), nn.Linear(3, 3)
    second.weight = first.weight
    model.extend([first, second])
    model[0].weight.requires_grad_(False)
    model[3].weight.data = model[3].weight.data.t().contiguous().t()
    model.register_buffer("features", torch.randn(5))
    return model.to(dtype).eval()


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16, torch.float64])
def test_unseeded_models_begin_equal_and_each_exchange_gives_the_mean(dtype):
    models = [odd_model(seed, dtype) for seed in range(4)]
    first, before, strides = flat(models[0]), {}, models[0][3].weight.stride()

    def script(device):
        model = models[device]
        optimiser = torch.optim.AdamW(model.parameters(), 0.05)
        with join(model, optimiser) as peer:
            assert torch.equal(flat(model), first.to(torch.float32))
            train(peer, model.train(), optimiser, device, [0])
            before[device] = flat(model)
            with torch.autocast("cpu"):
                assert peer.step()

    run = rehearse(scripted(devices=4, graph={"kind": "complete"}, radio={"kind": "ideal"}), script=script)
    mean = torch.stack(list(before.values())).mean(0)
    assert (before[1] - mean).abs().max() > 0.04
    for model in models:
        torch.testing.assert_close(flat(model), mean, atol=4 * torch.finfo(dtype).eps + 1e-6, rtol=0)
        assert model[4].weight is model[5].weight
        assert model[3].weight.stride() == strides
    assert not any(report.dropped for reports in run.reports.values() for report in reports)


def test_first_model_crosses_a_ring_and_can_be_saved_as_before(tmp_path):
    models = [seeded_mlp(seed) for seed in range(6)]
    first = flat(models[0])

    def script(device):
        with join(models[device], None):
            safetensors.torch.save_model(models[device], tmp_path / str(device))

    rehearse(scripted(devices=6), script=script)
    for device in range(6):
        safetensors.torch.load_model(loaded := seeded_mlp(9), tmp_path / str(device))
        assert torch.equal(flat(loaded), first)


def sgd(model, **options):
    return torch.optim.SGD(model.parameters(), 0.05, **options)


def with_scheduler(model):
    return torch.optim.lr_scheduler.StepLR(sgd(model), 5).optimizer


def without_steps(experiment, create):
    def script(device):
        with join(model := seeded_mlp(0), create(model, device)):
            pass

    return rehearse(experiment, script=script)


@pytest.mark.parametrize(
    ("create", "corrects"),
    [
        (lambda model, _: sgd(model, momentum=0.9), True),
        (lambda model, _: torch.optim.Adam(model.parameters()), False),
        (lambda model, _: with_scheduler(model), False),
        (lambda model, device: sgd(model, momentum=0.1 * device), False),
    ],
)
def test_auto_judges_by_the_real_optimiser(create, corrects):
    starts = without_steps(scripted(), create).starts
    assert {start.correction_step > 0 for start in starts.values()} == {corrects}


def test_written_correction_is_refused_for_an_optimiser_that_it_does_not_hold_for():
    with pytest.raises(BadInput, match=r"exact_diffusion: .* has a scheduler; set aggregation\.correction"):
        without_steps(scripted(aggregation={"correction": "exact_diffusion"}), lambda m, _: with_scheduler(m))


@pytest.mark.parametrize(
    "way", ["plain", "closure", "twenty steps a call", "rising rate", "falling rate", "new parameter"]
)
def test_exact_diffusion_reaches_the_common_minimum_however_the_script_steps(way):
    """Device i minimises (x - i)^2 / 2; without a correction, devices of a ring stay apart."""
    models = [nn.Linear(1, 1, bias=False) for _ in range(4)]
    steps_per_call = 20 if way == "twenty steps a call" else 1

    def script(device):
        model, rate = models[device], {"twenty steps a call": 0.025, "rising rate": 0.05}.get(way, 0.5)
        optimiser = torch.optim.SGD([model.weight], rate)

        def closure():
            optimiser.zero_grad()
            ((model.weight - device).square().sum() / 2).backward()

        with join(model, optimiser) as peer:
            optimiser.param_groups[0]["lr"] *= 10 if way == "rising rate" else 1
            for round_ in range(100 if way == "falling rate" else 40):
                optimiser.param_groups[0]["lr"] /= 2 if (way, round_) == ("falling rate", 2) else 1
                if (way, round_) == ("new parameter", 3):
                    model.weight = nn.Parameter(model.weight.detach().clone())
                    optimiser.param_groups[0]["params"] = [model.weight]
                for _ in range(steps_per_call):
                    optimiser.step(closure if way == "closure" else closure())
                peer.step()

    rehearse(scripted(devices=4, local_steps=1, radio={"kind": "ideal"}), script=script)
    assert [model.weight.item() for model in models] == pytest.approx([1.5] * 4, abs=1e-3)


@pytest.mark.filterwarnings("ignore:optimizer contains a parameter group with duplicate")
def test_parameter_that_an_optimiser_lists_twice_gets_its_bias_once():
    layer = nn.Linear(1, 1, bias=False)
    optimiser = torch.optim.SGD([layer.weight, layer.weight], 0.1)
    BiasHook(adopt(layer, scripted().model).split, [optimiser], 1).begin_round(torch.ones(1))
    optimiser.step()
    assert layer.weight.grad.item() == 1


@pytest.mark.parametrize("has_script", [False, True])
def test_measured_computing_charges_the_processor_time_of_each_round(has_script):
    def script(device):
        with join(model := seeded_mlp(device), optimiser := sgd(model)) as peer:
            train(peer, model, optimiser, device, range(6))

    sections = {"device": {"compute": "measured"}}
    run = rehearse(scripted(**sections), script=script) if has_script else rehearse(experiment_of(**sections))
    times_s = [report.cost.compute_air_s for report in run.reports[0]]
    assert min(times_s) > 0
    assert len(set(times_s)) == len(times_s) > 1


def test_loops_of_unequal_length_end_without_a_timeout_and_metrics_belong_to_the_last_round():
    def script(device):
        with join(model := seeded_mlp(device), optimiser := sgd(model)) as peer:
            train(peer, model, optimiser, device, range(2 + 4 * device))
            peer.log(accuracy=torch.tensor(0.5), loss=7)

    run = rehearse(scripted(), script=script)
    assert [run.rounds(device) for device in range(3)] == [1, 3, 5]
    assert not any(report.is_out_of_step for reports in run.reports.values() for report in reports)
    assert [(r.metrics, r.loss == 7) for r in run.reports[1]] == [({}, False)] * 2 + [
        ({"accuracy": 0.5}, True)
    ]


@pytest.mark.parametrize(
    "sections",
    [
        {"codec": {"kind": "rotated", "packet_bytes": 80}},
        {"aggregation": {"correction": "outer"}},
        pytest.param({"policy": {"kind": "tests.support.policies:triggered"}}, marks=pytest.mark.long),
    ],
    ids=str,
)
def test_scripts_that_continue_from_their_checkpoints_end_with_the_same_bits(sections):
    saved, whole, continued = {}, {}, {}

    def script(device):
        with join(model := seeded_mlp(device), optimiser := sgd(model)) as peer:
            train(peer, model, optimiser, device, range(7))  # ends amid a round
            torch.save([model.state_dict(), peer.state_dict()], saved.setdefault(device, io.BytesIO()))
            train(peer, model, optimiser, device, range(7, 12))
        whole[device] = flat(model)

    def again(device, owner=None):
        saved[owner if owner is not None else device].seek(0)
        weights, state = torch.load(saved[owner if owner is not None else device], weights_only=True)
        (model := seeded_mlp(10 + device)).load_state_dict(weights)
        with join(model, optimiser := sgd(model)) as peer:
            peer.load_state_dict(state)
            train(peer, model, optimiser, device, range(7, 12))
        continued[device] = flat(model)

    first, second = (
        rehearse(scripted(**sections), script=script),
        rehearse(scripted(**sections), script=again),
    )
    assert all(torch.equal(continued[device], whole[device]) for device in range(3))
    assert [report.round for report in second.reports[0]] == [3, 4, 5]
    assert second.air_s(0) == first.air_s(0)
    if "policy" in sections:
        return
    with pytest.raises(HearsayError, match="got the state of device 0"):
        rehearse(scripted(**sections), script=lambda device: again(device, owner=0))
    with pytest.raises(HearsayError, match=r"radio\.kind has changed"):
        rehearse(scripted(**sections, radio={"kind": "ideal"}), script=again)


@pytest.mark.parametrize(("kind", "flattens"), [("gossip", False), ("tree", False), ("gossip", True)])
def test_script_on_the_stand_in_for_a_gpu_has_the_bits_of_the_cpu(kind, flattens, monkeypatch):
    monkeypatch.setattr(torch.utils.dlpack, "from_dlpack", from_dlpack)
    monkeypatch.setattr(torch.cuda, "device", on_device)

    def run(processor):
        def script(device):
            with StandIn():
                model = seeded_mlp(device).to(processor)
                before = [p.detach() for p in model.parameters()]
                with join(model, optimiser := sgd(model)) as peer:
                    train(peer, model, optimiser, device, range(3))
                    peer.load_state_dict(peer.state_dict())
                    train(peer, model, optimiser, device, range(3, 6))
                assert {p.device for p in model.parameters()} == {processor}
                moved = [
                    p.data_ptr() != q.data_ptr() for p, q in zip(model.parameters(), before, strict=True)
                ]
                assert processor == CPU or moved[:3] == [flattens, flattens, False]  # at 0, 96 and 120 bytes

        experiment = scripted(aggregation={"kind": kind}, runtime={"flatten_gpu_model": flattens})
        return rehearse(experiment, script=script).parameters

    here, there = run(CPU), run(GPU)
    assert {name: x.tobytes() for name, x in there.items()} == {name: x.tobytes() for name, x in here.items()}


def test_accumulation_loss_scaling_and_compilation_leave_the_result_as_it_is():
    def run(*, is_plain):
        def script(device):
            model = seeded_mlp(device)[::3]  # without BatchNorm, halves of a batch give its gradient
            optimiser = sgd(model, fused=not is_plain)
            scaler = torch.amp.GradScaler("cpu", enabled=not is_plain)
            with join(model if is_plain else torch.compile(model, backend="eager"), optimiser) as peer:
                for step in range(6):
                    optimiser.zero_grad()
                    halves = [part.chunk(1 if is_plain else 2) for part in batch_of(device, step)]
                    for x, y in zip(*halves, strict=True):
                        scaler.scale(cross_entropy(model(x), y, reduction="sum") / 8).backward()
                    scaler.step(optimiser)
                    scaler.update()
                    peer.step()

        return rehearse(scripted(), script=script).parameters

    expected, found = run(is_plain=True), run(is_plain=False)
    for name, x in expected.items():
        np.testing.assert_allclose(found[name], x, atol=1e-6)


@contextmanager
def doubles():
    torch.set_default_dtype(torch.float64)
    try:
        yield
    finally:
        torch.set_default_dtype(torch.float32)


@pytest.mark.parametrize(
    "mode", [lambda: torch.autocast("cpu"), torch.inference_mode, lambda: torch.device("meta"), doubles]
)
def test_modes_of_the_script_are_suspended_during_an_exchange(mode):
    def observe():
        product = torch.ones(2, 2) @ torch.ones(2, 2)
        return product.dtype, product.device, product.is_inference()

    usual = observe()
    with mode():
        with plain_torch():
            assert observe() == usual
        assert observe() != usual


def test_metrics_beyond_the_size_of_a_message_are_left_out_with_one_warning():
    def script(device):
        model = nn.Linear(4, 3)
        optimiser = torch.optim.SGD(model.parameters(), 0.1)
        with join(model, optimiser) as peer:
            for step in range(4):
                train(peer, model, optimiser, device, [step])
                peer.log({f"in_training/{number:0100}": 1 / 3 for number in range(900)}, accuracy=0.5)

    reports = rehearse(scripted(devices=1), script=script).reports[0]
    assert [len(report.model_dump_json()) < MAX_MESSAGE_BYTES for report in reports] == [True, True]
    assert {report.metrics["accuracy"] for report in reports} == {0.5}
    assert sum("fit into its report" in line for report in reports for line in report.warnings) == 1
