"""The parts of a model or a checkpoint that the coordinator may send to a device other than their owner."""

import json
from pathlib import Path

from protocol.errors import BadInput
from protocol.host.storage.run_files import parameters_file
from protocol.stored.personalised import PERSONALISED, personalised_tensors, withheld_tensors
from protocol.stored.tensor_file import Excerpt, TensorFile

STATE = "state"
"""In the metadata of a checkpoint: all that is not a tensor, in the format of node/host/checkpoint.py."""


def model_for(device: int, file: Path) -> Excerpt:
    """Return a model without the personalised tensors of another device.

    A checkpoint or any other file that is named by mistake yields no content, so the device refuses it.
    """
    try:
        model = TensorFile.read(file)
    except BadInput:
        return Excerpt.whole(file) if file.name == parameters_file(device) else Excerpt(file)
    if model.metadata.get(STATE, "").startswith('{"items"'):
        return model.excerpt((), {})
    # The device does not see the folder, on which this list depends for the files of older releases.
    metadata = {**model.metadata, PERSONALISED: json.dumps(sorted(personalised_tensors(model)))}
    return model.excerpt(model.tensors.keys() - withheld_tensors(model, device), metadata)


def shared_parameters(file: Path) -> Excerpt:
    """Return a checkpoint reduced to the shared vector x and the hash of the frozen weights.

    The result has no checksum, so the caller verifies that of the file. Raises BadInput.
    """
    checkpoint = TensorFile.read(file)
    try:
        parts = dict(json.loads(checkpoint.metadata[STATE])["items"])
        shared = {name: value for name, value in parts["model"]["items"] if name in ("x", "frozen_hash")}
        state = {"items": [["model", {"items": list(shared.items())}]]}
        return checkpoint.excerpt([shared["x"]["tensor"]], {STATE: json.dumps(state)})
    except (LookupError, TypeError, ValueError) as error:
        raise BadInput(f"{file.name}: is not a checkpoint with parameters") from error
