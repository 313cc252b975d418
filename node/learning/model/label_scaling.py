"""Scales the outputs of a model to the mean and the standard deviation of the labels."""

from collections.abc import Sequence

import torch
from torch import nn

from node.learning.model.flat_model import FlatModel, flatten
from protocol.data.schema import Schema
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment

LAYER = "label_scaling"
CENTRES, SCALES = f"{LAYER}.centres", f"{LAYER}.scales"
"""Tensors that only models with this layer have."""


class LabelScaling(nn.Module):
    """A fixed last layer that maps standardised outputs to the units of the labels."""

    centres: torch.Tensor
    scales: torch.Tensor

    def __init__(self, scaling: Sequence[tuple[float, float]]) -> None:
        super().__init__()
        self.register_buffer("centres", torch.tensor([centre for centre, _ in scaling]).float())
        self.register_buffer("scales", torch.tensor([scale for _, scale in scaling]).float())

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return the outputs, shape (num_samples, num_outputs)."""
        return self.centres + self.scales * x


def with_label_scaling(model: FlatModel, experiment: Experiment, schema: Schema) -> FlatModel:
    """Return a sequential model with `LabelScaling` as its last layer; raises BadInput."""
    model.module.add_module(LAYER, LabelScaling(label_scaling(experiment, schema)))
    return flatten(model.module, experiment.model, saves_frozen=True)


def label_scaling(experiment: Experiment, schema: Schema) -> list[tuple[float, float]]:
    """Return the centre and the scale of each output of a regression; raises BadInput."""
    if not schema.label_scaling:
        key = "data.schema_from" if experiment.data.schema_from else "model.start_from"
        raise BadInput(
            f"model.kind = {experiment.model.kind}: needs the scaling of the labels, which the schema of "
            f"{key} lacks; name a run with this model"
        )
    offsets = schema.labels.offsets or (0.0,) * len(schema.label_scaling)
    return [
        (mean - offset, scale) for (mean, scale), offset in zip(schema.label_scaling, offsets, strict=True)
    ]
