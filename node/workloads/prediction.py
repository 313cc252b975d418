"""Predictions of a trained model: from raw rows to the user's labels."""

from collections.abc import Iterator, Mapping
from contextlib import chdir, contextmanager
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch

from node.learning.inputs import Inputs, forward
from node.learning.model.own_scaling import own_scaling_in
from node.workloads.data.collate import Item
from node.workloads.data.integers import for_model
from node.workloads.data.kinds.custom import call_custom, takes_device
from node.workloads.data.raw_rows import read_for_encoder, read_for_pretrained, read_rows
from node.workloads.data.reader import Array
from node.workloads.data.transformed_images import ImageTransform, TransformedImages, images_in
from node.workloads.decision import class_names, decide
from node.workloads.far_rows import FarRows
from node.workloads.personal_model import load_personal, note_on_choice
from node.workloads.pretrained.build import pinned
from node.workloads.trained import (
    Which,
    final_rounds_warnings,
    find_custom_components,
    load_of_run,
    schema_of_run,
    with_existing_folder,
)
from protocol.components.loader import locate_error
from protocol.data.class_weights import decision_offsets
from protocol.data.schema import Schema
from protocol.data.stored import with_decoding
from protocol.dataset import Dataset
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment


@dataclass(frozen=True)
class Prediction:
    """What a model says of some rows."""

    labels: Array
    """Shape (num_rows, ...); an array of arrays for the tokens of rows that differ in length."""
    probabilities: Array | None
    """Of each class or label, shape (num_rows, num_outputs); None for numbers and tokens."""
    output_names: tuple[str, ...]
    files: tuple[str, ...]
    """File of each row, if a folder of images was named."""
    warnings: tuple[str, ...]
    model_note: str = ""
    """Which model was used, if the device has chosen one by validation."""

    def require_probabilities(self) -> Array:
        """Return the probabilities; raises BadInput if there are none."""
        if self.probabilities is None:
            raise BadInput("probabilities: the labels of this run are numbers or tokens; ask for labels only")
        return self.probabilities


@torch.no_grad()
def predict(
    experiment: Experiment, folder: Path, rows: Item, device: Which = 0, *, common: bool = False
) -> Prediction:
    """Apply the model that a device of the run in a folder prefers, or its common one; raises BadInput."""
    if experiment.has_language_model:
        raise BadInput(f"{folder}: has a language model; use hearsay generate")
    personal = None
    note = "using the common model" if experiment.has_verdict and not common else ""
    if not common and not isinstance(device, Mapping):
        personal = load_personal(experiment, folder, device)
        note = note_on_choice(experiment, folder, device)
    model = personal.module if personal else load_of_run(experiment, folder, device)
    schema = schema_of_run(experiment, folder)
    experiment = with_existing_folder(experiment, folder)
    offsets = personal.decision_offsets if personal else decision_offsets(experiment, schema)
    far = FarRows(schema, own_scaling_in(dict(model.named_buffers())))
    data = with_decoding(experiment.data, schema)
    first = min(device) if isinstance(device, Mapping) else device
    own = None
    if schema.form.is_collated:
        with _users_dataset(experiment, first) as dataset:
            own = dataset.collate
    given = rows
    rows, files, of_transform = _with_transform(given, experiment, schema, first)
    if schema.encoder or data.has_encoder:
        raw = read_for_encoder(rows, data, schema, experiment.folder)
    elif experiment.model.is_pretrained and own is None:
        raw = read_for_pretrained(rows, data, schema, pinned(experiment.model, schema))
    else:
        raw = read_rows(rows, data, schema, own)
    whose = "the mean" if isinstance(device, Mapping) else f"device {device}"
    lacks_transform = schema.form.is_normalised and rows is given

    def outputs_of(x: Inputs) -> torch.Tensor:
        nonlocal lacks_transform
        lacks_transform = lacks_transform and isinstance(x, torch.Tensor) and x.equal(x.clamp(0, 1))
        far.add(x)
        outputs = forward(model, for_model(x, experiment.model, schema))
        if outputs.isnan().any():
            raise BadInput(f"{folder}: outputs of {whose} are NaN; its training diverged")
        return outputs

    names = np.array(class_names(schema))
    warnings = final_rounds_warnings(experiment, folder, device) + of_transform + raw.warnings
    probabilities = None
    if schema.labels.kind == "tokens":
        labels = _joined([decide(outputs_of(x), schema, offsets)[0].numpy() for x in raw.batches])
    else:
        outputs = torch.cat(list(map(outputs_of, raw.batches)))
        labels, *others = (one.numpy() for one in decide(outputs, schema, offsets))
        probabilities = others[0] if others else None
        if schema.labels.kind in ("classes", "probabilities"):
            labels = names[labels]
        if probabilities is not None and (number := outputs[0].numel()) > probabilities.shape[1]:
            warnings += (
                f"only the first {len(names)} of the model's {number} outputs are classes, and used",
            )
    if lacks_transform:
        warnings += (
            "rows: all pixels lie in [0, 1], unlike those of the run's test images, so predictions may be "
            "wrong; first apply the transform of the test set, such as its Normalize",
        )
    return Prediction(
        labels, probabilities, tuple(map(str, names)), files or raw.files, warnings + far.warnings(), note
    )


@contextmanager
def _users_dataset(experiment: Experiment, device: int) -> Iterator[Dataset]:
    """Call the user's data function again, and work in the folder in which its files are."""
    with chdir("."):
        find_custom_components(experiment)
        data, seed = experiment.data, experiment.seed
        yield call_custom(data, seed, device if takes_device(data, seed) else None)


def _with_transform(
    rows: Item, experiment: Experiment, schema: Schema, device: int
) -> tuple[Item, tuple[str, ...], tuple[str, ...]]:
    """Return the rows, their files and warnings; images pass the test set's transform. Raises BadInput."""
    has_function = is_custom(experiment.data.kind)
    images, files = images_in(rows) if has_function or schema.form.is_normalised else (None, ())
    if images is None:
        return rows, (), ()
    transform, problem = None, ""
    if has_function:
        try:
            with _users_dataset(experiment, device) as dataset:
                transform = ImageTransform.of(dataset, fits=experiment.model.is_pretrained)
        except Exception as error:  # noqa: BLE001  # of the user's code, as on a host without the data
            problem = str(error) if isinstance(error, BadInput) else locate_error(error)
    if transform:
        return TransformedImages(images, transform, with_labels=schema.form.is_collated), files, ()
    if schema.form.is_normalised and not schema.form.is_collated:  # a collate function may normalise them
        raise BadInput(
            "rows: the run's test images were normalised, and these cannot be transformed in the same way "
            f"({problem or 'the test set has no `transform`'}); give floats that you have transformed"
        )
    return rows, (), (f"rows: no transform of the test set was applied ({problem})",) if problem else ()


def _joined(batches: list[Array]) -> Array:
    if len({batch.shape[1:] for batch in batches}) == 1:
        return np.concatenate(batches)
    return np.fromiter((row for batch in batches for row in batch), object)
