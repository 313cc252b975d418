"""The file in which a device leaves its model: tensors under the names that the module gives them."""

import json
from collections.abc import Mapping
from pathlib import Path

from safetensors.torch import save_file

from node.learning.model.aliases import find_aliases
from node.learning.model.flat_model import FlatModel
from node.learning.model.own_scaling import own_scaling_in
from node.learning.model.roles import named_tensors
from protocol.host.storage.run_files import NOT_SHARED
from protocol.stored.personalised import PERSONALISED

FROZEN_HASH = "frozen_hash"
"""In the metadata of a file without frozen weights: the hash of those that belong to it."""


def save_model(
    model: FlatModel, file: Path, metadata: Mapping[str, str], *, is_personal: bool = False
) -> None:
    """Write a model, marked for this device alone if it is personal; raises OSError or SafetensorError."""
    scaling = own_scaling_in(named_tensors(model.module))
    tensors = model.state() | {name: tensor.cpu() for name, tensor in scaling.items()}
    state = {saved: tensor for name, tensor in tensors.items() for saved in model.saved_names(name)}
    metadata = {**metadata, **model.describe()}
    # A tied tensor counts once in the distance between devices.
    if others := sorted(state.keys() - {model.saved_names(name)[0] for name in model.roles.shared}):
        metadata[NOT_SHARED] = json.dumps(others)
    own = tensors.keys() & {*model.personalised(), *scaling, *(model.roles.shared if is_personal else ())}
    personalised = sorted(saved for name in own for saved in model.saved_names(name))
    if others or personalised:
        metadata[PERSONALISED] = json.dumps(personalised)
    state |= {name: state[name].clone() for name in find_aliases(state)}  # which safetensors refuses
    if model.frozen.hash and not model.saves_frozen:
        metadata[FROZEN_HASH] = model.frozen.hash
    save_file(state, file, metadata=metadata)
