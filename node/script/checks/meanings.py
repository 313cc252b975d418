"""Hashes of the labels and the vocabulary, which give a model's weights their meaning."""

import json
from contextlib import suppress
from hashlib import blake2b

from torch import nn


def meanings_of(module: nn.Module, processor: object) -> dict[str, str]:
    """Return a hash of each of the two that a model of transformers or its processor has, by name."""
    found: dict[str, object] = {}
    configs = (vars(layer).get("config") for layer in module.modules())  # wrappers forward attributes
    labels = next(filter(None, (getattr(config, "id2label", None) for config in configs)), None)
    if isinstance(labels, dict) and any(name != f"LABEL_{number}" for number, name in labels.items()):
        found["config.id2label"] = sorted((str(number), str(name)) for number, name in labels.items())
    tokenizer = getattr(processor, "tokenizer", processor)
    if callable(get_vocab := getattr(tokenizer, "get_vocab", None)):
        with suppress(NotImplementedError):  # of the base class; some tokenizers have bytes as tokens
            tokens = sorted((int(number), str(token)) for token, number in get_vocab().items())
            found["the tokenizer's vocabulary"] = tokens
    return {name: blake2b(json.dumps(one).encode(), digest_size=4).hexdigest() for name, one in found.items()}
