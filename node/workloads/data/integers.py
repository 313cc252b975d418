"""Samples of integers: tokens stay as they are, and signals such as int16 audio become floats."""

from contextlib import suppress

import numpy as np
import numpy.typing as npt
import torch

from node.learning.global_state.seeded import seeded
from node.learning.inputs import Inputs, forward
from node.learning.model.modes import on_trial
from node.workloads.data.items import probed_rows
from node.workloads.data.reader import Reader
from node.workloads.models.build import build
from protocol.data.precision import Moments
from protocol.data.schema import LARGE_INTEGERS, Schema
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.sections.learning import Data, Model
from protocol.partition import Indices

LARGE = 30
"""Root mean square of inputs above which the usual learning rates diverge."""


def for_model(x: Inputs, model: Model, schema: Schema) -> Inputs:
    """Return a batch with the type and the scale that the model takes."""
    if schema.integer_scaling:
        mean, deviation = schema.integer_scaling
        scaled = x.to(torch.float64, copy=True).sub_(mean).div_(deviation).float()
        return scaled.clamp(-limit, limit) if (limit := schema.max_deviations) else scaled
    return x.float() if model.takes_floats and schema.form.dtype != "other" else x


def inspect_integers(
    samples: Reader, rows: Indices, data: Data, model: Model | None, *, is_private: bool
) -> tuple[Moments | None, list[str]]:
    """Return `DataSummary.integers`, and warnings; model: None if a custom task decides how it is called."""
    converts = data.standardise_integers or (
        model and is_custom(model.kind) and _needs_floats(model, samples.read(rows[:2], 0)[0])
    )
    if not (converts or (model and model.takes_floats)):
        return None, []
    x = np.concatenate(probed_values(samples, rows))
    may_scale = data.standardise and not is_private
    if converts and may_scale:
        return Moments(mean=float(x.mean()), squares=float(x.var())), []
    remedy = "set data.standardise_integers = true" if may_scale else "divide them by a constant"
    warnings = [f"{LARGE_INTEGERS}; {remedy}"] if np.square(x).mean() > LARGE**2 else []
    return Moments(mean=0, squares=1) if converts else None, warnings


def probed_values(samples: Reader, rows: Indices) -> list[npt.NDArray[np.float64]]:
    """Return a flat array of values for each sample in a subset of `rows`, without any padding."""
    return [samples.read(rows[[k]], 0)[0].flatten().double().numpy() for k in probed_rows(len(rows))]


def _needs_floats(model: Model, x: torch.Tensor) -> bool:
    """Return whether a custom model fails on a batch of integers, and accepts it as floats."""
    for batch in x, x.float():
        with suppress(Exception), seeded(0):  # the trial of a step explains a model that accepts neither
            module = build(model, tuple(x.shape[1:]), 2, seed=0, sample_dtype=batch.dtype).module
            with on_trial(module), torch.no_grad():
                forward(module, batch.clone())
            return batch.is_floating_point()
    return False
