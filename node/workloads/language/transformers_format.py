"""The built-in language model as a checkpoint of `DeepseekV3ForCausalLM`; transformers itself is not needed.

That class has no layer for multi-token prediction, so the layer is neither written nor read.
"""

import json
from collections.abc import Mapping
from pathlib import Path

import torch
from safetensors.torch import save_file
from torch import nn

from node.workloads.language.deepseek import ROPE_BASE, VOCABULARY, DeepSeek, Experts, Layer, Size
from node.workloads.language.problems import MARK
from protocol.errors import BadInput
from protocol.host.storage.run_files import EXPORTED_WEIGHTS

EMBEDDING = "model.embed_tokens.weight"
_CONFIG = "config.json"
_PROJECTIONS = ("gate", "up", "down")
_NUM_ASCII = 128


def save_checkpoint(model: DeepSeek, folder: Path, *, context: int = 4096, end_token: int | None) -> None:
    """Write weights, configuration and a tokenizer whose tokens are the bytes of UTF-8."""
    tensors = {name: torch.cat(rows).detach().contiguous() for name, rows in _views(model).items()}
    save_file(tensors, folder / EXPORTED_WEIGHTS, metadata={"format": "pt"})
    vocabulary = {chr(byte) if byte < _NUM_ASCII else f"<0x{byte:02X}>": byte for byte in range(VOCABULARY)}
    files: dict[str, dict[str, object]] = {
        _CONFIG: _architecture(model.size)
        | {
            "architectures": ["DeepseekV3ForCausalLM"],
            "dtype": "float32",
            "max_position_embeddings": context,
            "bos_token_id": None,
            "eos_token_id": end_token,
        },
        "tokenizer.json": {
            "version": "1.0",
            "added_tokens": [],
            "model": {"type": "BPE", "byte_fallback": True, "vocab": vocabulary, "merges": []},
            "decoder": {"type": "Sequence", "decoders": [{"type": "ByteFallback"}, {"type": "Fuse"}]},
        },
        "tokenizer_config.json": {
            "tokenizer_class": "PreTrainedTokenizerFast",
            "model_max_length": context,
            "pad_token": "\0",
        },
    }
    if end_token == ord(MARK):  # it also ends each prompt, and users cannot type it
        mark = f"<0x{end_token:02X}>"
        prompt, solution = ({"Sequence": {"id": one, "type_id": 0}} for one in "AB")
        end = {"SpecialToken": {"id": mark, "type_id": 0}}
        files["tokenizer_config.json"]["eos_token"] = mark
        files["tokenizer.json"]["post_processor"] = {
            "type": "TemplateProcessing",
            "single": [prompt, end],
            "pair": [prompt, end, solution, end],
            "special_tokens": {mark: {"id": mark, "ids": [end_token], "tokens": [mark]}},
        }
    for name, content in files.items():
        (folder / name).write_text(json.dumps(content, indent=2) + "\n")


@torch.no_grad()
def load_checkpoint_(model: DeepSeek, saved: Mapping[str, torch.Tensor], file: Path) -> None:
    """Overwrite the weights by the tensors of a file; raises BadInput for another architecture."""
    remedy = 'use its model.size and model.query_latent, or model.kind = "pretrained"'
    if (config_file := file.with_name(_CONFIG)).exists():  # equal shapes do not imply equal logits
        try:
            config = dict(json.loads(config_file.read_bytes()))
        except (OSError, ValueError, TypeError) as error:
            raise BadInput(f"{config_file}: cannot be read ({error}); export the model again") from error
        for key, needed in _architecture(model.size).items():
            if config.get(key) != needed:
                raise BadInput(f"{config_file}: {key} is {config.get(key)!r} instead of {needed!r}; {remedy}")
    views = _views(model)
    if unmatched := views.keys() ^ saved.keys():
        raise BadInput(f"{file}: only one of file and model has {min(unmatched)}; {remedy}")
    for name, rows in views.items():
        lengths = [len(part) for part in rows]
        if saved[name].shape != (shape := (sum(lengths), *rows[0].shape[1:])):
            raise BadInput(f"{file}: {name} has the shape {tuple(saved[name].shape)}, not {shape}; {remedy}")
        for part, values in zip(rows, torch.split(saved[name], lengths), strict=True):
            part.copy_(values)


def _architecture(size: Size) -> dict[str, object]:
    """Return the entries of the configuration that determine the logits."""
    routing = {
        "moe_intermediate_size": size.expert_hidden,
        "n_shared_experts": 1,
        "n_routed_experts": size.experts,
        "num_experts_per_tok": size.active,
        "n_group": 1,
        "topk_group": 1,
        "norm_topk_prob": True,
        "routed_scaling_factor": 1.0,
    }
    return {
        "model_type": "deepseek_v3",
        "vocab_size": VOCABULARY,
        "hidden_size": size.width,
        "hidden_act": "silu",
        "intermediate_size": size.hidden,
        "num_hidden_layers": size.depth,
        "first_k_dense_replace": 1 if size.experts else size.depth,
        "num_attention_heads": size.heads,
        "num_key_value_heads": size.heads,
        "q_lora_rank": size.query_latent or None,
        "kv_lora_rank": size.latent,
        "qk_rope_head_dim": size.rope,
        "qk_nope_head_dim": size.head - size.rope,
        "v_head_dim": size.head,
        "rope_interleave": False,
        "rope_parameters": {"rope_type": "default", "rope_theta": ROPE_BASE},
        "rms_norm_eps": torch.finfo(torch.float32).eps,
        "tie_word_embeddings": False,
        **(routing if size.experts else {}),
    }


def _views(model: DeepSeek) -> dict[str, list[torch.Tensor]]:
    """Return each tensor of the checkpoint as views of the model's, to be concatenated along dimension 0."""
    views: dict[str, list[torch.Tensor]] = {
        EMBEDDING: [model.embedding.weight],
        "model.norm.weight": [model.norm.weight],
        "lm_head.weight": [model.head.weight],
    }
    for number, layer in enumerate(model.layers):
        assert isinstance(layer, Layer)
        for name, rows in _layer_views(layer, model.size.heads).items():
            views[f"model.layers.{number}.{name}"] = rows
    return views


def _layer_views(layer: Layer, num_heads: int) -> dict[str, list[torch.Tensor]]:
    attention, mlp = layer.attention, layer.feed_forward
    modules: dict[str, nn.Module] = {
        "input_layernorm": layer.before_attention,
        "post_attention_layernorm": layer.before_experts,
        "self_attn.kv_a_proj_with_mqa": attention.compress,
        "self_attn.kv_a_layernorm": attention.norm,
        "self_attn.o_proj": attention.out,
    }
    if isinstance(attention.query, nn.Sequential):
        names = ("self_attn.q_a_proj", "self_attn.q_a_layernorm", "self_attn.q_b_proj")
        modules |= zip(names, attention.query, strict=True)
    else:
        modules["self_attn.q_proj"] = attention.query
    prefix, dense = ("mlp.shared_experts", mlp.shared) if isinstance(mlp, Experts) else ("mlp", mlp)
    modules |= {f"{prefix}.{part}_proj": dense.get_submodule(part) for part in _PROJECTIONS}
    views: dict[str, list[torch.Tensor]] = {
        f"{name}.weight": [module.get_parameter("weight")] for name, module in modules.items()
    }
    heads = zip(attention.keys.weight.chunk(num_heads), attention.values.weight.chunk(num_heads), strict=True)
    views["self_attn.kv_b_proj.weight"] = [rows for head in heads for rows in head]
    if isinstance(mlp, Experts):
        views["mlp.gate.weight"], views["mlp.gate.e_score_correction_bias"] = [mlp.centroids], [mlp.bias]
        for expert, (gate, up, down) in enumerate(mlp.routed):
            for part, weight in zip(_PROJECTIONS, (gate, up, down.T), strict=True):
                views[f"mlp.experts.{expert}.{part}_proj.weight"] = [weight]
    return views
