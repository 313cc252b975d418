"""Loads and averages the files in which devices have left their models."""

import json
from collections.abc import Collection, Mapping
from pathlib import Path

import torch
from safetensors import SafetensorError, safe_open
from torch import nn

from node.learning.model.flat_model import FlatModel
from node.learning.model.label_scaling import CENTRES, SCALES
from node.learning.model.model_file import FROZEN_HASH
from node.learning.model.names import state_dict_names
from node.learning.model.own_scaling import add_own_scaling_, own_scaling_in
from node.learning.model.roles import named_tensors
from node.workloads.language.deepseek import DeepSeek
from node.workloads.language.transformers_format import EMBEDDING, load_checkpoint_
from protocol.errors import BadInput
from protocol.host.storage.run_files import NOT_SHARED
from protocol.stored.personalised import require_personalised


@torch.no_grad()
def load_model_(model: FlatModel, file: Path, *, without: Collection[str] = ()) -> None:
    """Overwrite the tensors of a model by those in a file; raises BadInput if it does not fit.

    The tensors in `without` keep their values, and the file need not have them. If the file has a site's own
    scaling, the model applies it from now on.
    """
    saved, metadata = _read(file)
    require_personalised(file, metadata, unneeded=without)
    saved = {name: tensor for name, tensor in saved.items() if name not in without}
    if isinstance(model.module, DeepSeek) and EMBEDDING in saved:
        load_checkpoint_(model.module, saved, file)
        return
    for name, keys in state_dict_names(model.module).items():  # a script saves its model under these
        for found_there in [saved.pop(key) for key in keys if key in saved and key != name]:
            if name not in without:
                saved.setdefault(name, found_there)
    add_own_scaling_(model.module, own_scaling_in(saved))
    frozen_hash = metadata.get(FROZEN_HASH)
    tensors, frozen = named_tensors(model.module), set(model.roles.frozen)
    if SCALES in tensors and SCALES not in saved:  # its outputs already have the units of the labels
        saved |= {CENTRES: torch.zeros_like(tensors[CENTRES]), SCALES: torch.ones_like(tensors[SCALES])}
    for name, tensor in tensors.items():
        if name in without:
            continue
        found, is_parameter = saved.get(name), isinstance(tensor, nn.Parameter)
        is_needed = is_parameter and (name not in frozen or (model.saves_frozen and not frozen_hash))
        may_grow = name in frozen and not is_parameter
        if is_needed if found is None else found.shape != tensor.shape and not may_grow:
            there = "is missing" if found is None else f"has the shape {tuple(found.shape)}"
            raise BadInput(f"{file}: {name} {there}, and the model needs {tuple(tensor.shape)}")
    if SCALES in saved and SCALES not in tensors:
        raise BadInput(f"{file}: was trained with model.scale_labels = true; use the settings of its run")
    if frozen_hash not in (None, model.frozen.hash):
        raise BadInput(
            f"{file}: was trained with different frozen weights; use the model settings of its run"
        )
    if frozen_hash and (surplus := saved.keys() - tensors.keys()):  # such as adapters of further layers
        raise BadInput(f"{file}: has {min(surplus)}, which the model lacks; use the settings of its run")
    for name in (tensors.keys() & saved.keys()) - frozen:
        tensors[name].copy_(saved[name])
    model.frozen.replace_(saved)


@torch.no_grad()
def average_(module: nn.Module, weights: Mapping[Path, int]) -> None:
    """Overwrite the shared tensors of a module by their weighted mean over files; raises BadInput."""
    tensors, sums = named_tensors(module), dict[str, torch.Tensor]()
    for file, weight in weights.items():
        saved, metadata = _read(file)
        shared = (saved.keys() & tensors.keys()) - set(json.loads(metadata.get(NOT_SHARED, "[]")))
        if (sums and shared != sums.keys()) or any(saved[n].shape != tensors[n].shape for n in shared):
            raise BadInput(f"{file}: has a different model from the other devices; restore it")
        for name in shared:
            sums[name] = sums.get(name, 0) + weight * saved[name].double()
    for name, total in sums.items():
        tensors[name].copy_(total / sum(weights.values()))


def _read(file: Path) -> tuple[dict[str, torch.Tensor], dict[str, str]]:
    try:
        with safe_open(file, framework="pt") as opened:
            return {name: opened.get_tensor(name) for name in opened.offset_keys()}, opened.metadata() or {}
    except (OSError, SafetensorError) as error:
        raise BadInput(f"{file}: cannot be read ({error}); the device may have been lost") from error
