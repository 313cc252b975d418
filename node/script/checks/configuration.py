"""The entries of a model's configuration that give its weights a meaning.

Entries are chosen by the words in their names. A list of exceptions instead would raise a false alarm for
every path, version or training choice that it lacks.
"""

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import is_dataclass

from torch import nn

from node.learning.model.names import plain_name

_MEANING = re.compile(
    r"id2label|model_type|layer_types|position_embeddings?_type|is_decoder|norm_(first|before|topk)|"
    r"layer_norm_before|stable_layer_norm|parallel_residual|experts_per_tok|max_distance|"
    r"(^|[._])(rope|rotary|alibi|act|activation|eps|epsilon|heads?|causal|sliding|softcapping|multiplier|"
    r"scale|scaling|scalar|pooling)($|[._])"
)
_CHOICE = re.compile(
    r"drop|cache|dtype|path|version|implementation|checkpoint|quantization|task_specific|smoothing|"
    r"(^|[._])(init|initializer|loss|lr|grad|adam|optimi[sz]er|noise|jitter|mask|output|pruned)($|[._])"
)
"""Overrides `_MEANING`, as for `activation_dropout`."""
_OF_ADAPTERS = ("peft_type", "lora_alpha", "alpha", "alpha_pattern", "use_rslora", "scaling")
VOCABULARY = "the tokenizer's vocabulary"


def configuration_entries(module: nn.Module, processor: object = None) -> dict[str, object]:
    """Return plain values by name, of the configurations in a module and of the tokenizer of a processor."""
    entries: dict[str, object] = {}
    tokenizer = getattr(processor, "tokenizer", processor)
    if callable(get_vocab := getattr(tokenizer, "get_vocab", None)):
        with suppress(NotImplementedError):  # of the base class; some tokenizers have bytes as tokens
            entries[VOCABULARY] = sorted((int(number), str(token)) for token, number in get_vocab().items())
    entries.update(_entries(module, ""))
    return entries


def _entries(module: nn.Module, path: str) -> Iterator[tuple[str, object]]:
    """Yield the entries of the outermost configurations; their layers only repeat them."""
    own = vars(module)  # wrappers forward other attributes
    if isinstance(adapters := own.get("peft_config"), Mapping):
        for name, adapter in adapters.items():
            for key, value in _as_dict(adapter).items():
                if key in _OF_ADAPTERS:
                    yield f"peft_config.{name}.{key}", _plain(value)
    if config := _as_dict(own.get("config")):
        for key, value in _leaves(config):
            if _MEANING.search(key) and not _CHOICE.search(key):
                yield plain_name(f"{path}.config.{key}"), _plain(value)
        return
    for name, child in module.named_children():
        yield from _entries(child, f"{path}.{name}")


def _as_dict(config: object) -> Mapping[str, object]:
    return getattr(config, "__dict__", {}) if is_dataclass(config) or hasattr(config, "to_dict") else {}


def _leaves(config: Mapping[str, object], depth: int = 4) -> Iterator[tuple[str, object]]:
    """Yield nested entries singly, since a newer library may add some."""
    for key, value in config.items():
        inner = value if isinstance(value, Mapping) else _as_dict(value)
        if key == "id2label":
            if any(label != f"LABEL_{number}" for number, label in inner.items()):  # else they have no names
                yield key, value
        elif not inner:
            yield str(key), value
        elif depth:
            yield from ((f"{key}.{name}", one) for name, one in _leaves(inner, depth - 1))


def _plain(value: object) -> object:
    """Return a value for JSON, in which 2 equals 2.0, and other objects show no address."""
    if isinstance(value, int | float):
        return f"{value:.6g}"
    if isinstance(value, str | None):
        return value
    if isinstance(value, Mapping):
        return sorted((str(key), json.dumps(_plain(one))) for key, one in value.items())
    if isinstance(value, list | tuple):
        return list(map(_plain, value))
    return getattr(value, "__name__", type(value).__name__)
