"""The personalised tensors (`model.local`) of a stored model, which only their own device may get."""

import json
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

from protocol.data.stored import DATA
from protocol.errors import BadInput
from protocol.host.storage.run_files import NOT_SHARED, parameters_file
from protocol.stored.reading import stored_settings
from protocol.stored.tensor_file import Excerpt, TensorFile

PERSONALISED = "personalised"
"""In the metadata of a model: a JSON list of its personalised tensors, even if they have been removed."""
KEPT_AT_SITE = "kept_at_site"
"""In the metadata of a model that a site has uploaded without those tensors."""
STATE = "state"
"""In the metadata of a checkpoint: all that is not a tensor, in the format of node/host/checkpoint.py."""
ATTRIBUTES = "attributes"
"""The part of a checkpoint with the changed attributes of custom components, which may hold a site's data.

The metadata then have this key too: with the reason why no run can resume from the file, or else empty.
"""


def checkpoint_attributes(file: Path) -> str | None:
    """Return the custom components' attributes in a checkpoint's metadata; None if absent or unreadable."""
    with suppress(BadInput):
        return TensorFile.read(file).metadata.get(ATTRIBUTES)
    return None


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


def without_personalised(file: Path) -> Excerpt:
    """Return a model as its site uploads it; raises BadInput."""
    model = TensorFile.read(file)
    if kept := personalised_tensors(model):
        return model.excerpt(model.tensors.keys() - kept, {**model.metadata, KEPT_AT_SITE: "true"})
    return Excerpt.whole(file)


def require_personalised(file: Path, metadata: Mapping[str, str], unneeded: Collection[str] = ()) -> None:
    """Raise BadInput if a model lacks its personalised tensors because its site has kept them."""
    if KEPT_AT_SITE in metadata and set(json.loads(metadata[PERSONALISED])).difference(unneeded):
        raise BadInput(
            f"{file}: lacks the tensors of model.local, which stayed at the site of device "
            f"{metadata.get('device')}; use the site folder of that run, on its host"
        )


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


def _had_no_local_layers(folder: Path) -> bool:
    # Without a schema beside it, an experiment file need not be that of the model's run.
    with suppress(OSError, ValueError):
        return (folder / DATA).is_file() and not stored_settings(folder).table.get("model", {}).get("local")
    return False
