"""A model trains as it does in plain PyTorch, or is refused before it trains."""

from itertools import product

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch import nn

from node.learning.model.aliases import find_aliases
from node.learning.model.flat_model import flatten
from node.learning.model.model_file import save_model
from node.script.model import adopt
from node.workloads.data.datasets import open_data
from node.workloads.pretrained.build import build_pretrained
from node.workloads.pretrained.network import causal_model
from node.workloads.pretrained.texts import model_limit
from node.workloads.trained import build_untrained
from protocol.data.schema import Schema, agree
from protocol.errors import EXIT_BAD_INPUT
from protocol.experiment.files.resolve import parse
from protocol.experiment.sections.learning import Model
from tests.support.pretrained import SIZES, save_tokenizer
from tests.support.rehearsal import experiment_of


def with_backbone(*, is_loaded, is_frozen):
    backbone = nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4), nn.Dropout())
    module = nn.Sequential(backbone, nn.Linear(4, 2), nn.BatchNorm1d(2)).train(not is_loaded)
    if is_frozen:
        backbone.requires_grad_(False).eval()
    return module


@pytest.mark.parametrize(("is_loaded", "is_frozen"), list(product([False, True], repeat=2)))
def test_only_a_frozen_part_keeps_its_statistics(is_loaded, is_frozen):
    module = flatten(with_backbone(is_loaded=is_loaded, is_frozen=is_frozen), Model()).module
    module(torch.randn(8, 4))
    assert bool(module[0][1].running_mean.any()) != is_frozen
    assert module[2].running_mean.any()


def test_a_frozen_block_without_statistics_keeps_its_dropout_in_a_loaded_model():
    block = nn.Sequential(nn.Linear(4, 4), nn.Dropout()).requires_grad_(False)
    flatten(nn.Sequential(block, nn.Linear(4, 2)).eval(), Model())
    assert block[1].training


LOADED = """\
from torch import nn

def build(num_classes):
    backbone = nn.Sequential(nn.Flatten(), nn.BatchNorm1d(64)).requires_grad_(False)
    return nn.Sequential(backbone, nn.Linear(64, num_classes)).eval()
"""


def test_a_run_of_an_earlier_release_ends_with_the_statistics_that_it_has_shared(tmp_path):
    (tmp_path / "net.py").write_text(LOADED)
    experiment = parse({"model": {"kind": f"{tmp_path}/net.py:build"}}, source="")
    schema = agree([open_data(experiment, "classes", 0).summary], experiment.data)
    earlier = Schema.model_validate(schema.model_dump(exclude={"keeps_frozen_statistics"}))
    assert not build_untrained(experiment, schema, 0).roles.statistics
    assert build_untrained(experiment, earlier, 0).roles.statistics


@pytest.mark.parametrize("seed", range(5))
def test_aliases_are_those_that_numpy_finds(seed):
    rng = np.random.default_rng(seed)
    for _ in range(100):
        whole = torch.zeros(6, 6)
        slices = [
            slice(start, start + rng.integers(1, 5), rng.integers(1, 3)) for start in rng.integers(6, size=4)
        ]
        first, second = whole[slices[0], slices[1]], whole.t()[slices[2], slices[3]]
        is_shared = np.shares_memory(first.numpy(), second.numpy())
        assert list(find_aliases({"first": first, "second": second})) == ["second"] * is_shared


TIES = {
    "transposed": lambda weight: nn.Parameter(weight.t()),
    "wrapped again": lambda weight: nn.Parameter(weight.data),
    "frozen": lambda weight: nn.Parameter(weight.data, requires_grad=False),
}


@pytest.mark.parametrize("tie", TIES)
def test_the_weights_of_a_script_stay_tied(tie):
    module = nn.Sequential(nn.Linear(3, 3), nn.Linear(3, 3))
    module[1].weight = TIES[tie](module[0].weight)
    model = adopt(module, Model())
    for _ in range(2):
        module[0].weight.data.add_(1)
        model.gather_()
        expected = module[0].weight.detach() / 2
        model.x.mul_(0.5)
        model.scatter_()
        assert torch.equal(module[0].weight, expected)
        assert torch.equal(module[1].weight, TIES[tie](expected))


TIED = """\
from torch import nn

def build(num_classes):
    first, second = nn.Linear(64, 16), nn.Linear(16, 64)
    second.weight = nn.Parameter(first.weight.t())
    return nn.Sequential(nn.Flatten(), first, second, nn.Linear(64, num_classes))
"""


@pytest.mark.processes
def test_a_run_whose_weights_would_be_untied_is_refused(shell, tmp_path):
    (tmp_path / "net.py").write_text(TIED)
    (tmp_path / "tied.toml").write_text('devices = 2\nrounds = 1\nmodel.kind = "net:build"\n')
    code, _, stderr = shell("run", tmp_path / "tied.toml", "--no-figure", "--out", tmp_path / "run")
    assert code == EXIT_BAD_INPUT
    assert "2.weight" in stderr


def test_frozen_tensors_that_overlap_are_saved(tmp_path):
    module, table = nn.Linear(3, 3), torch.arange(6.0)
    module.register_buffer("earlier", table[:4])
    module.register_buffer("later", table[2:])
    save_model(flatten(module, Model(), saves_frozen=True), tmp_path / "model", {})
    torch.testing.assert_close(load_file(tmp_path / "model"), dict(module.state_dict()))


@pytest.mark.long
@pytest.mark.parametrize("task", ["classification", "solutions"])
def test_a_model_with_a_composite_configuration_loads(tmp_path, task):
    import transformers

    text = SIZES | save_tokenizer(tmp_path) | {"max_position_embeddings": 48, "num_key_value_heads": 2}
    text |= {"head_dim": 16, "layer_types": ["full_attention"] * 2, "pad_token_id": None}
    vision = {"depth": 1, "hidden_size": 16, "intermediate_size": 16, "num_heads": 2, "out_hidden_size": 32}
    config = transformers.AutoConfig.for_model("qwen3_5", text_config=text, vision_config=vision)
    transformers.AutoModelForImageTextToText.from_config(config).save_pretrained(tmp_path)
    model = Model(kind="pretrained", name=str(tmp_path))
    assert model_limit(model) == 48
    if task == "solutions":
        network = causal_model(model)
    else:
        network = build_pretrained(experiment_of(model=model.model_dump(exclude_unset=True)), None).module
    tokens = torch.tensor([[5, 9, 7], [5, 9, 0]])
    logits = network.eval()(input_ids=tokens, attention_mask=tokens > 0).logits
    alone = network(input_ids=tokens[1:, :2]).logits
    torch.testing.assert_close(logits[1:, :2] if task == "solutions" else logits[1:], alone)
