"""A pretrained network with a head for its task, in which only the chosen part has gradients."""

from collections.abc import Collection, Sequence

import torch
from torch import nn

from node.learning.model.modes import tracks_statistics
from node.workloads.pretrained.head import name_outputs_, saved_head, select_outputs_
from node.workloads.pretrained.hub import refusal
from node.workloads.pretrained.library import Config, Network, library, load_config, load_tokenizer
from node.workloads.pretrained.weights import read_weights
from protocol.errors import BadInput, nearest
from protocol.experiment.sections.learning import Model

QUERIES_AND_VALUES = {"q_proj", "v_proj", "query", "value", "q_lin", "v_lin", "query_proj", "value_proj"}
QUERIES_AND_VALUES |= {"q", "v", "c_attn", "qkv", "qkv_proj", "query_key_value", "Wqkv"}
"""What architectures call the layers that the paper of LoRA adapts."""
_CLASSES = {
    "continue text": "MODEL_FOR_CAUSAL_LM_MAPPING",
    "classify text": "MODEL_FOR_SEQUENCE_CLASSIFICATION_MAPPING",
    "classify images": "MODEL_FOR_IMAGE_CLASSIFICATION_MAPPING",
}


def causal_model(model: Model) -> Network:
    """Return a model that predicts the next token, and carries its `tokenizer`; raises BadInput."""
    config = load_config(model)
    with library(model) as (transformers, folder):
        is_masked = type(config) in transformers.MODEL_FOR_MASKED_LM_MAPPING
        if config.is_encoder_decoder or (is_masked and not getattr(config, "is_decoder", False)):
            raise refusal(model, "attends to the tokens that it should predict; name a causal language model")
        has_own = (folder / "generation_config.json").is_file()
        own = transformers.GenerationConfig.from_pretrained(folder) if has_own else None
    if hasattr(config, "rescale_every"):  # RWKV would rescale its weights in place, which only float16 needs
        config.rescale_every = 0
    network = load_network(model, config, "continue text", own)
    network.tokenizer = load_tokenizer(model)
    return network


def load_network(
    model: Model,
    config: Config,
    purpose: str,
    generation: Config = None,
    *,
    head_rows: Sequence[int | None] = (),
) -> Network:
    """Return a network in training mode; new weights come from the global generator. Raises BadInput.

    head_rows: for each label of the configuration, the saved output that it starts from.
    """
    names = list(config.id2label.values())
    if head_rows:
        name_outputs_(config, saved_head(model).names)
    with library(model) as (transformers, _):
        found = getattr(transformers, _CLASSES[purpose]).get(type(config), None)
        if found is None:
            raise refusal(model, f"a {config.model_type} cannot {purpose}; name a model that can")
        kind = found[0] if isinstance(found, tuple) else found
        text_config = config.get_text_config()  # of a composite model, whose language model may stand alone
        # Given no folder, transformers opens no file that could name code.
        network, report = kind.from_pretrained(
            None,
            config=text_config if kind.config_class is type(text_config) else config,
            state_dict=read_weights(model),
            dtype=torch.float32,
            ignore_mismatched_sizes=True,
            output_loading_info=True,
        )
        if generation:
            network.generation_config = generation
        if head_rows:
            select_outputs_(network, head_rows, names)
        new = {*report["missing_keys"], *(name for name, *_ in report["mismatched_keys"])}
        return _choose_trained(network.train(), model, new, keeps_head=purpose == "continue text")


def _choose_trained(network: Network, model: Model, new: Collection[str], *, keeps_head: bool) -> Network:
    """Freeze what is not trained. new: tensors that the files did not have."""
    backbone = network.base_model
    head = {p for part in network.children() if part is not backbone for p in part.parameters()}
    drawn = {name: p for name, p in network.named_parameters() if name in new}
    if lacking := [name for name, p in drawn.items() if keeps_head or not (p in head or "pooler" in name)]:
        raise refusal(model, f"has no weights that fit {lacking[0]}; name a complete model")
    if model.train == "all":
        return network
    network.requires_grad_(False)
    if model.train == "head":
        backbone.eval()
    else:
        for norm in filter(tracks_statistics, backbone.modules()):
            norm.eval()
        network = _with_adapters(network, model)
    for parameter in () if keeps_head and model.train == "lora" else (*head, *drawn.values()):
        parameter.requires_grad_()
    return network


def _with_adapters(network: Network, model: Model) -> Network:
    from peft import LoraConfig, get_peft_model
    from transformers.pytorch_utils import Conv1D

    backbone = set(network.base_model.modules())
    layers = {
        name: layer
        for name, layer in network.named_modules()
        if layer in backbone and isinstance(layer, nn.Linear | nn.Conv2d | Conv1D)
        if getattr(layer, "groups", 1) == 1
    }

    def called(ends: Collection[str]) -> list[str]:
        return [name for name in layers if any(end == "*" or f".{name}".endswith(f".{end}") for end in ends)]

    if unknown := [end for end in model.lora_layers if not called([end])]:
        hint = nearest(unknown[0], sorted({name.rpartition(".")[2] for name in layers}))
        raise BadInput(f"model.lora_layers: {model.name} has no layer {unknown[0]!r}; {hint}")
    chosen = called(model.lora_layers or QUERIES_AND_VALUES) or list(layers)
    adapters = LoraConfig(
        r=model.lora_rank,
        lora_alpha=model.lora_alpha,
        target_modules=chosen,
        fan_in_fan_out=isinstance(layers[chosen[0]], Conv1D),
    )
    adapted = get_peft_model(network, adapters)
    # Part of the hash of what is frozen: saved adapters mean something else on another scale.
    adapted.register_buffer("adapter_alpha", torch.tensor(model.lora_alpha), persistent=False)
    return adapted
