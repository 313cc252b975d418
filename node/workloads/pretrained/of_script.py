"""A script's model of transformers or PEFT: what its file records, and the folder for `from_pretrained`."""

import json
import sys
from collections.abc import Collection, Mapping, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any

import torch
from pydantic import BaseModel
from torch import nn

from node.learning.model.frozen import Frozen
from node.learning.model.names import parallel_wrappers, plain_name
from node.learning.model.roles import named_tensors
from node.workloads.pretrained.adapters import (
    Adapter,
    config_of,
    describe_adapters,
    guessed_adapter,
    write_adapters,
)
from protocol.errors import BadInput
from protocol.host.notes import note

PRETRAINED = "pretrained"
"""In the metadata of a file: its `Pretrained` as JSON."""


class Pretrained(BaseModel, frozen=True):
    """What `from_pretrained` needs besides the trained tensors."""

    prefix: str
    """The path of the network within the joined module, with its final dot."""
    config: dict[str, Any]
    """The configuration of the network, or of `adapter`."""
    generation: dict[str, Any] | None = None
    adapter: str = ""
    """The name of the active adapter, if PEFT could not tell `adapters`, and in files up to format 11."""
    adapters: tuple[Adapter, ...] = ()
    """All adapters of PEFT. The first is written to the folder of the export, and the others below it."""
    aliases: tuple[str, ...] = ()
    """Further keys of the tensors of adapters, which several layers share."""
    base: str | None = None
    """The name or folder from which it was loaded, which may be empty; None without frozen weights."""


def describe_pretrained(
    module: nn.Module, saved_names: Mapping[str, Sequence[str]]
) -> tuple[dict[str, str], set[str]]:
    """Describe the transformers or PEFT model that holds all trainable parameters of `module`, if any.

    Args:
        module: The module of a script.
        saved_names: The keys of each of its tensors in its `state_dict()`.

    Returns:
        The metadata for its file, and the tensors that an export of its adapters needs.
    """
    network_type = getattr(sys.modules.get("transformers.modeling_utils"), "PreTrainedModel", ())
    peft_type = getattr(sys.modules.get("peft.peft_model"), "PeftModel", ())
    trained = {p for p in module.parameters() if p.requires_grad}
    network: Any
    for path, network in module.named_modules():
        if not (isinstance(network, (network_type, peft_type)) and trained <= set(network.parameters())):
            continue
        wrappers = parallel_wrappers(module)
        prefix = f"{plain_name(path, wrappers)}.".lstrip(".")
        plain = {plain_name(key, wrappers): name for name, keys in saved_names.items() for key in keys}
        names = {key.removeprefix(prefix): name for key, name in plain.items() if key.startswith(prefix)}
        try:
            if getattr(network, "peft_config", None):
                described = _describe_peft(network, prefix, names, is_wrapped=isinstance(network, peft_type))
            else:
                described = _describe_network(network, prefix)
        except TypeError, ValueError:  # no file of tensors and JSON can describe it
            break
        used = {key for one in described.adapters for key in one.sources.values()}
        needed = {names[key] for key in used}
        aliases = tuple(key for key, name in names.items() if name in needed and key not in used)
        return {PRETRAINED: described.model_copy(update={"aliases": aliases}).model_dump_json()}, needed
    return {}, set()


def _describe_peft(network: Any, prefix: str, keys: Collection[str], *, is_wrapped: bool) -> Pretrained:  # noqa: ANN401
    if any(one.is_prompt_learning for one in network.peft_config.values()):
        raise ValueError("PEFT saves the output of a prompt encoder, not its weights")
    try:
        return Pretrained(
            prefix=prefix, config={}, adapters=describe_adapters(network, keys, is_wrapped=is_wrapped)
        )
    except Exception:  # noqa: BLE001  # some methods compute with the tensors, which must not end the training
        name = network.active_adapter if is_wrapped else network.active_adapters()[0]
        return Pretrained(prefix=prefix, config=config_of(network.peft_config[name]), adapter=name)


def _describe_network(network: Any, prefix: str) -> Pretrained:  # noqa: ANN401
    config = json.loads(network.config.to_json_string())
    config.pop("_name_or_path", None)
    config["architectures"] = [type(network).__name__.removeprefix("FSDP")]
    config["dtype"] = str(network.dtype).removeprefix("torch.")
    generation = getattr(network, "generation_config", None)
    return Pretrained(
        prefix=prefix,
        config=config,
        generation=json.loads(generation.to_json_string()) if generation else None,
        base=None if all(p.requires_grad for p in network.parameters()) else str(network.name_or_path),
    )


def write_pretrained(
    described: Pretrained, tensors: Mapping[str, torch.Tensor], frozen_hash: str, folder: Path
) -> dict[str, torch.Tensor]:
    """Write the configuration and any adapter, and return the tensors for `model.safetensors`.

    Args:
        described: The metadata of the script's file.
        tensors: Its tensors, under plain names.
        frozen_hash: The hash of the frozen weights that it lacks, if any.
        folder: The folder of the export.

    Raises:
        BadInput: The frozen weights are not available. Nothing has been written then.
    """
    prefix = described.prefix
    own = {name.removeprefix(prefix): one for name, one in tensors.items() if name.startswith(prefix)}
    adapters = described.adapters
    if described.adapter:
        adapters = (guessed_adapter(described.adapter, described.config, own),)
        note(
            "warning: the run has not recorded what PEFT would save, so the export has only the trained "
            "tensors of one adapter; it lacks any resized embeddings, frozen parts and further adapters"
        )
    if adapters:
        write_adapters(adapters, {key: own[key] for key in own.keys() - described.aliases}, folder)
        return own
    if frozen_hash and described.base:
        own = _frozen_weights(described, own, frozen_hash) | own
    elif frozen_hash and described.base is not None:
        raise BadInput("its frozen weights were not saved, and are of no pretrained model")
    _write_json(described.config, folder / "config.json")
    if described.generation:
        _write_json(described.generation, folder / "generation_config.json")
    return own


def _frozen_weights(
    described: Pretrained, saved: Mapping[str, torch.Tensor], frozen_hash: str
) -> dict[str, torch.Tensor]:
    """Return the tensors of the base model, if its frozen ones are the script's; raises BadInput."""
    try:
        kind = getattr(import_module("transformers"), described.config["architectures"][0])
        # These may name kernels of the hub.
        config = {key: value for key, value in described.config.items() if "_implementation" not in key}
        network = kind.from_pretrained(
            described.base,
            config=kind.config_class.from_dict(config),
            dtype=config["dtype"],
            ignore_mismatched_sizes=True,
            use_safetensors=True,
        )
    except Exception as error:  # files of strangers fail in any way
        reason = str(error).partition("\n")[0]
        raise BadInput(f"its frozen weights cannot be loaded from {described.base} ({reason})") from error
    if Frozen(network, named_tensors(network).keys() - saved.keys()).hash != frozen_hash:
        raise BadInput(f"its frozen weights are not those of {described.base}")
    return {name: tensor.clone() for name, tensor in network.state_dict().items()}


def _write_json(values: Mapping[str, object], file: Path) -> None:
    file.write_text(json.dumps(values, indent=2) + "\n", encoding="utf-8")
