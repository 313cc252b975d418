"""The adapters of a script's model, and their export in the files of PEFT.

An export has no model to call `save_pretrained` on, and may average several devices. So PEFT is asked at the
start of the run which tensors it would save, and under which names.
"""

import json
import warnings
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

import torch
from pydantic import BaseModel, Field
from safetensors.torch import save_file

from protocol.errors import BadInput
from protocol.host.notes import note

WRAPPER = "base_model.model."
"""The prefix of all tensor names in an adapter file, also if the model was not wrapped in a `PeftModel`."""


class Adapter(BaseModel, frozen=True):
    """Describes a PEFT adapter for export: its name, its configuration and the names of its tensors."""

    name: Annotated[str, Field(pattern=r"^[^./\\]+$")]
    """The name of the adapter. It has no dots or slashes, since it may become the name of a folder."""
    config: dict[str, Any]
    sources: dict[str, str]
    """For each tensor of the adapter's file, its key in the `state_dict()` of the network."""


def describe_adapters(network: Any, keys: Collection[str], *, is_wrapped: bool) -> tuple[Adapter, ...]:  # noqa: ANN401
    """Describe a network's PEFT adapters; raise an exception if PEFT saves tensors that it derives.

    Args:
        network: A model with adapters.
        keys: The keys of its `state_dict()`.
        is_wrapped: Whether it is a `PeftModel`.
    """
    from peft import get_peft_model_state_dict

    # Unlike the tensors of a sharded model, placeholders make no rank wait for another.
    placeholders = {key: torch.empty(0, device="meta") for key in keys}
    key_of = {id(one): key for key, one in placeholders.items()}
    prefix = "" if is_wrapped else WRAPPER
    adapters = []
    for name, config in sorted(network.peft_config.items(), key=lambda item: item[0] != "default"):
        with warnings.catch_warnings(action="ignore"):  # they announce what a file will contain
            saved = get_peft_model_state_dict(
                network,
                state_dict=placeholders,
                adapter_name=name,
                save_embedding_layers=_saves_embeddings(network, config.base_model_name_or_path),
            )
        sources = {prefix + key: key_of[id(one)] for key, one in saved.items()}
        adapters.append(Adapter(name=name, config=config_of(config), sources=sources))
    return tuple(adapters)


def config_of(config: Any) -> dict[str, Any]:  # noqa: ANN401
    """Return a `PeftConfig` as the contents of `adapter_config.json`."""
    return dict(json.loads(json.dumps(config.to_dict() | {"inference_mode": True}, default=sorted)))


def _saves_embeddings(network: Any, base: str | None) -> Any:  # noqa: ANN401
    """Return the value for PEFT's `save_embedding_layers` argument, without accessing the internet.

    For a Hugging Face Hub model, "auto" would query the Hub to see whether the vocabulary size has changed.
    This function compares with the cached configuration instead.
    """
    if not base or Path(base, "config.json").is_file():
        return "auto"
    try:
        original = type(network.config).from_pretrained(base, local_files_only=True)
    except OSError:
        return False
    sizes = {getattr(one.get_text_config(), "vocab_size", None) for one in (original, network.config)}
    return len(sizes) > 1


def guessed_adapter(name: str, config: dict[str, Any], keys: Collection[str]) -> Adapter:
    """Describe the adapter in a model file that lacks PEFT's tensor names, by applying the naming of LoRA."""
    sources = {}
    for key in keys:
        plain = ".".join(part for part in key.split(".") if part not in (name, "modules_to_save"))
        sources[plain.replace("lora_magnitude_vector.weight", "lora_magnitude_vector")] = key
    return Adapter(name="default", config=config, sources=sources)


def write_adapters(adapters: Sequence[Adapter], tensors: Mapping[str, torch.Tensor], folder: Path) -> None:
    """Save adapters in PEFT's format: the first in `folder`, and each other one in a subfolder.

    Raises BadInput before writing anything if a required tensor is missing.
    """
    used = {key for one in adapters for key in one.sources.values()}
    if lacking := used - tensors.keys():
        raise BadInput(f"it lacks {min(lacking)}, which its adapter needs")
    # PEFT would lose other trained tensors, such as those of norms, but loads them into the base model.
    others = {WRAPPER + key.removeprefix(WRAPPER): key for key in tensors.keys() - used}
    for adapter in adapters:
        is_first = adapter is adapters[0]
        place = folder if is_first else folder / adapter.name
        place.mkdir(exist_ok=True)
        if not is_first:
            note(f"note: the adapter {adapter.name} is in a subfolder of that name; load it from there")
        sources = others | adapter.sources if is_first else adapter.sources
        saved = {name: tensors[key].clone() for name, key in sources.items()}
        save_file(saved, place / "adapter_model.safetensors", metadata={"format": "pt"})
        text = json.dumps(adapter.config, indent=2) + "\n"
        (place / "adapter_config.json").write_text(text, encoding="utf-8")
