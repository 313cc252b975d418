"""Calls of transformers: quiet, with errors in one line, and without any code from the hub."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from importlib import import_module
from pathlib import Path
from threading import RLock
from typing import Any, TypeAlias

from node.workloads.pretrained.hub import first_line, locate, refusal
from protocol.errors import HearsayError
from protocol.experiment.sections.learning import Model
from protocol.host.progress import report_progress

Config: TypeAlias = Any
Network: TypeAlias = Any
"""A model of transformers, or one of peft around it."""
Tokenizer: TypeAlias = Any

ROUNDING = 1e-4
"""Largest difference between two passes, relative to the largest output, that counts as rounding."""
_loading = RLock()
"""Devices may be threads, and transformers patches torch while it loads."""


@contextmanager
def library(model: Model, failure: str = "cannot be loaded") -> Iterator[tuple[Any, Path]]:
    """Yield the package transformers and the folder of a model; any error inside becomes BadInput."""
    folder = locate(model)
    os.environ["USE_HUB_KERNELS"] = "NO"  # by default it downloads and runs them, also in a forward pass
    os.environ.setdefault("TOKENIZERS_PARALLELISM", "false")  # devices share the cores
    with _loading, ExitStack() as stack:
        logging = import_module("transformers.utils.logging")
        stack.callback(logging.set_verbosity, logging.get_verbosity())
        logging.set_verbosity_error()
        if logging.is_progress_bar_enabled():
            stack.callback(logging.enable_progress_bar)
            logging.disable_progress_bar()
        try:
            yield import_module("transformers"), folder
        except HearsayError:
            raise
        except Exception as error:  # files of strangers fail in any way
            raise refusal(model, f"{failure} ({first_line(error)})") from error
    report_progress()


def load_config(model: Model) -> Config:
    """Return the configuration of a model; raises BadInput unless transformers itself has its code."""
    with library(model) as (transformers, folder):
        written, _ = transformers.PreTrainedConfig.get_config_dict(folder)
        if (kind := written.get("model_type")) not in transformers.CONFIG_MAPPING:
            reason = f"transformers has no model of the type {kind}, and code from the hub is never run"
            raise refusal(model, f"{reason}; use another, or load it in a custom model function")
        if written.get("quantization_config"):
            raise refusal(model, "is quantised; use the unquantised model")
        # These may name kernels of the hub.
        plain = {key: value for key, value in written.items() if "_implementation" not in key}
        return transformers.CONFIG_MAPPING[kind].from_dict(plain)


@cache
def load_tokenizer(model: Model) -> Tokenizer:
    """Return the tokenizer of a model, which has a token for padding; raises BadInput."""
    config = load_config(model)
    with library(model) as (transformers, folder):
        if not any(any(folder.glob(name)) for name in ("tokenizer.json", "vocab.*", "*.model")):
            raise refusal(model, "has no tokenizer; name a model for text, saved with its tokenizer")
        tokenizer = transformers.AutoTokenizer.from_pretrained(folder, config=config, trust_remote_code=False)
        if tokenizer.pad_token is None:
            tokenizer.pad_token = (
                tokenizer.eos_token or tokenizer.unk_token or tokenizer.convert_ids_to_tokens(0)
            )
        return tokenizer
