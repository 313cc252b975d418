"""Loads the model that a device has fine-tuned or trained alone, if its verdict has put that into use."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from torch import nn

from node.workloads.trained import Which, load_trained
from protocol.data.schema import Schema
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.host.notes import note
from protocol.host.storage.run_files import DECISION_OFFSETS
from protocol.stored.health import choices_in
from protocol.stored.tensor_file import TensorFile
from protocol.stored.verdicts import personal_model, read_verdict


class Predictor(NamedTuple):
    """A model, and what `task.decision_rule` adds to its logits."""

    module: nn.Module
    decision_offsets: tuple[float, ...]


def load_personal(
    experiment: Experiment, folder: Path, device: int, schema: Schema | None = None
) -> Predictor | None:
    """Return a device's personal model, or None if it uses the common one; raises BadInput."""
    file = personal_model(folder, device)
    if file is None:
        return None
    return Predictor(load_trained(experiment, file, schema), personal_offsets(file))


def personal_offsets(file: Path) -> tuple[float, ...]:
    """Return the decision offsets of the personal model in a file."""
    return tuple(json.loads(TensorFile.read(file).metadata.get(DECISION_OFFSETS, "[]")))


def note_on_choice(experiment: Experiment, folder: Path, device: int) -> str:
    """Return a line that says which model a device uses; empty if the run had no choice."""
    verdict = read_verdict(folder, device)
    if verdict is None:
        elsewhere = f"using the common model, since this folder has no verdict of device {device}"
        return elsewhere if experiment.has_verdict else ""
    if verdict.in_use == "common":
        return "using the common model"
    how = "trained alone" if verdict.in_use == "alone" else "fine-tuned"
    return f"using the model that device {device} has {how} for its own rows; for other rows, add --common"


def file_for_export(folder: Path, device: Which, *, personal: bool) -> Path | None:
    """Return the personal model to export, or None for the common one; raises BadInput.

    A note says if `predict` uses another model than the exported one.
    """
    if personal:
        if isinstance(device, Mapping):
            raise BadInput(f"{folder}: the mean has no personal model; name a device")
        return personal_model(folder, device)
    choices = choices_in(folder, device if isinstance(device, Mapping) else [device])
    if own := [one for one, choice in choices.items() if choice.model != "common"]:
        note(
            f"exporting the common model, but predict uses a personal one at device {own[0]}; to export "
            f"that, add --personal --device {own[0]}"
        )
    return None
