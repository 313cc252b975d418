"""The file of a script's model loads into that model, and its export into the plain one."""

import pytest
import torch
from safetensors.torch import load_file, save_file
from torch import nn
from torch.distributed.algorithms._checkpoint.checkpoint_wrapper import checkpoint_wrapper

from coordinator.results.history.consensus import read_parameters
from node.learning.model.flat_model import flatten
from node.learning.model.model_file import save_model
from node.script.model import adopt
from node.workloads.export import export_model
from node.workloads.models.loading import load_model_
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Model
from tests.support.pretrained import tiny_bert, tiny_llama
from tests.support.rehearsal import scripted

FILE = "device-0.safetensors"
TOKENS = torch.tensor([[5, 9, 7]])


def train_and_export(module, folder, model_format="auto"):
    model = adopt(module, Model())
    model.x.add_(0.1 * torch.randn_like(model.x))
    model.scatter_()
    save_model(model, folder / FILE, {})
    export_model(scripted(), folder, 0, folder / "out", model_format)
    return model


def tied(wrap=lambda layer: layer):
    first, last = nn.Linear(3, 3), nn.Linear(3, 3)
    last.weight = first.weight
    return nn.ModuleDict({"first": wrap(first), "module": last})


def in_fabric(layer):
    return pytest.importorskip("lightning").Fabric(accelerator="cpu").setup_module(layer)


@pytest.mark.parametrize(
    "wrap",
    [
        checkpoint_wrapper,
        nn.DataParallel,
        lambda one: torch.compile(one, backend="eager"),
        pytest.param(in_fabric, marks=pytest.mark.long),
    ],
)
def test_wrapped_and_tied_layers_load_strictly(tmp_path, wrap):
    module = tied(wrap)
    model = train_and_export(module, tmp_path)
    torch.testing.assert_close(load_file(tmp_path / FILE), dict(module.state_dict()))
    plain = tied()
    plain.load_state_dict(load_file(tmp_path / "out/model.safetensors"))
    torch.testing.assert_close(list(plain.parameters()), list(module.parameters()))
    assert len(read_parameters(tmp_path / FILE)) == len(model.x)
    assert model.unshared_bytes == 4 * 9
    built_in = flatten(tied(wrap), Model())
    load_model_(built_in, tmp_path / FILE)
    assert torch.equal(built_in.x, model.x)


def test_file_of_release_0_5_is_exported_with_plain_names(tmp_path):
    save_file({"0._checkpoint_wrapped_module.weight": torch.ones(1)}, tmp_path / FILE)
    export_model(scripted(), tmp_path, 0, tmp_path / "out")
    assert list(load_file(tmp_path / "out/model.safetensors")) == ["0.weight"]


@pytest.mark.parametrize("pattern", ["first.bias", "first._checkpoint_wrapped_module.bias"])
def test_local_patterns_may_name_the_wrapper(pattern):
    assert len(adopt(tied(checkpoint_wrapper), Model(local=(pattern,))).roles.local) == 1


@pytest.mark.long
@pytest.mark.parametrize("how", ["whole", "frozen", "inner", "lora", "dora"])
def test_language_model_loads_with_from_pretrained(tmp_path, how):
    from peft import AutoPeftModelForCausalLM, LoraConfig, get_peft_model
    from transformers import AutoModelForCausalLM

    network = AutoModelForCausalLM.from_pretrained(tiny_llama(tmp_path / "base"))
    if how == "frozen":
        network.model.embed_tokens.requires_grad_(False)
    elif how in ("lora", "dora"):
        network = get_peft_model(network, LoraConfig(task_type="CAUSAL_LM", use_dora=how == "dora"))
    else:
        network.model.layers[0] = checkpoint_wrapper(network.model.layers[0])
    train_and_export(
        {"net": network} if how == "inner" else network,
        tmp_path,
        "transformers" if how == "inner" else "auto",
    )
    kind = AutoPeftModelForCausalLM if how in ("lora", "dora") else AutoModelForCausalLM
    loaded = kind.from_pretrained(tmp_path / "out")
    torch.testing.assert_close(loaded(TOKENS).logits, network.eval()(TOKENS).logits)


@pytest.mark.long
def test_adapter_has_the_files_of_peft(tmp_path):
    from peft import LoraConfig, PeftModel, get_peft_model
    from transformers import AutoModelForSequenceClassification

    base = tiny_bert(tmp_path / "base")
    load = AutoModelForSequenceClassification.from_pretrained
    network = get_peft_model(load(base), LoraConfig(task_type="SEQ_CLS"))
    train_and_export(network, tmp_path)
    network.save_pretrained(tmp_path / "theirs")
    torch.testing.assert_close(
        *(load_file(tmp_path / one / "adapter_model.safetensors") for one in ("out", "theirs"))
    )
    assert PeftModel.from_pretrained(load(base), tmp_path / "out").active_peft_config.r == 8


@pytest.mark.long
def test_other_frozen_weights_are_refused(tmp_path):
    from transformers import AutoModelForCausalLM

    network = AutoModelForCausalLM.from_pretrained(tiny_llama(tmp_path / "base"))
    network.model.embed_tokens.weight.requires_grad_(False).add_(1)
    with pytest.raises(BadInput, match="frozen weights are not those of"):
        train_and_export(network, tmp_path, "transformers")
