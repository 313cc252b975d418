"""The personalised tensors (`model.local`) of a stored model, which only their own device may get."""

import json
from contextlib import suppress
from pathlib import Path

from protocol.data.stored import DATA
from protocol.host.storage.run_files import NOT_SHARED, parameters_file
from protocol.stored.reading import stored_settings
from protocol.stored.tensor_file import TensorFile

PERSONALISED = "personalised"
"""In the metadata of a model: a JSON list of its personalised tensors, even if they have been removed."""


def personalised_tensors(model: TensorFile) -> frozenset[str]:
    """Return the names of the personalised tensors of a model.

    Files of releases up to 0.5 list them together with frozen tensors. All of these count as personalised,
    unless the folder of the file shows that its run had no `model.local`.
    """
    if PERSONALISED in model.metadata:
        return frozenset(json.loads(model.metadata[PERSONALISED]))
    if NOT_SHARED not in model.metadata or _had_no_local_layers(model.path.parent):
        return frozenset()
    unshared = json.loads(model.metadata[NOT_SHARED])
    # Every batch normalisation has such a counter of steps, which is never averaged.
    return frozenset(name for name in unshared if not name.endswith("num_batches_tracked"))


def withheld_tensors(model: TensorFile, device: int) -> frozenset[str]:
    """Return the tensors that a device must not get, because another device has personalised them."""
    if "device" in model.metadata:  # the file may have been renamed
        is_owner = model.metadata["device"] == str(device)
    else:
        is_owner = model.path.name == parameters_file(device)
    return frozenset() if is_owner else personalised_tensors(model)


def _had_no_local_layers(folder: Path) -> bool:
    # Without a schema beside it, an experiment file need not be that of the model's run.
    with suppress(OSError, ValueError):
        return (folder / DATA).is_file() and not stored_settings(folder).table.get("model", {}).get("local")
    return False
