"""Warns of rows for a prediction that are far from all rows that a model was trained on.

Only the scaling of the model is used, so no range of a site's values is needed. Distances are in standard
deviations of the training rows.
"""

from math import sqrt

import torch

from node.learning.inputs import Inputs
from node.learning.model.own_scaling import OwnScaling, numeric_features, scale_inputs
from protocol.data.columns import UNIT_FACTOR
from protocol.data.declared_schema import FIXED_DATES
from protocol.data.schema import Schema
from protocol.data.spelling import listed

SHIFT_DEVIATIONS = 6
"""At most 1/36 of the training values of a column are this far from their mean (Chebyshev's inequality)."""
MIN_SHIFTED = 5
"""Fewer such values may be the tail of a skewed column."""
MIN_OUTLIER_DEVIATIONS = 10
ROW_DEVIATIONS = 4
MIN_ROW_FEATURES = 4
"""A row is far if so many of its numbers, and over half of them, are beyond `ROW_DEVIATIONS`."""
MIN_ZERO_DEVIATIONS = 2
MIN_SHRUNK = 20
"""So many values show a larger unit by their mean and deviation, if 0 is no usual value of the column."""
CONSTANT_SCALINGS = ((0, 1), (FIXED_DATES["mean"], FIXED_DATES["deviation"]))
"""Means and deviations that say nothing about the training rows."""


class FarRows:
    """Counts far values batch by batch. Only scaled numbers and dates have a distance."""

    def __init__(self, schema: Schema, scaling: OwnScaling) -> None:
        numeric = numeric_features(schema.columns).items()
        self._columns = {k: one for k, one in numeric if (one.mean, one.deviation) not in CONSTANT_SCALINGS}
        self._fills = torch.tensor([(one.fill - one.mean) / one.deviation for one in self._columns.values()])
        self._scaling = scaling
        # None of n values is more than sqrt(n) deviations from their mean (Samuelson's inequality).
        self._limit = max(sqrt(schema.num_train), MIN_OUTLIER_DEVIATIONS)
        self._num_filled = torch.zeros(len(self._columns))
        self._sums = torch.zeros(len(self._columns), dtype=torch.float64)
        self._squares = torch.zeros_like(self._sums)
        self._zeros = torch.zeros_like(self._sums)
        self._has_units = not (schema.encoder or schema.dictionary)
        self._num_shifted = torch.zeros(len(self._columns))
        self._num_outliers = torch.zeros(len(self._columns))
        self._has_far_rows = torch.zeros(len(self._columns), dtype=torch.bool)
        self._far_rows: list[torch.Tensor] = []

    def add(self, x: Inputs) -> None:
        """Count a batch of features, as the run encodes them."""
        if not self._columns:
            return
        places = list(self._columns)
        is_filled = x[:, places] != self._fills
        scaled = scale_inputs(x, self._scaling)[:, places].double() * is_filled
        distances = scaled.abs()
        self._sums += scaled.sum(0)
        self._squares += scaled.square().sum(0)
        zeros = x.new_zeros(1, x.shape[1])
        zeros[0, places] = x.new_tensor([-one.mean / one.deviation for one in self._columns.values()])
        self._zeros = scale_inputs(zeros, self._scaling)[0, places].double()
        self._num_filled += is_filled.sum(0)
        self._num_shifted += (distances > SHIFT_DEVIATIONS).sum(0)
        is_outlier = distances > self._limit
        self._num_outliers += is_outlier.sum(0)
        is_unusual = distances > ROW_DEVIATIONS
        is_unlike = (is_unusual.sum(1) >= MIN_ROW_FEATURES) & (2 * is_unusual.sum(1) > is_filled.sum(1))
        is_far = is_outlier | (is_unusual & is_unlike.unsqueeze(1))
        self._has_far_rows |= is_far.any(0)
        self._far_rows.append(is_far.any(1))

    def warnings(self) -> tuple[str, ...]:
        """Return a line on the columns that are far as a whole, or else on single rows."""
        is_shifted = (2 * self._num_shifted > self._num_filled) & (self._num_shifted >= MIN_SHIFTED)
        is_shifted |= 2 * self._num_outliers > self._num_filled
        is_shifted |= self._are_shrunk()
        if is_shifted.any():
            return (
                f"most values are far from those of training: {self._names(is_shifted)}; check their units, "
                "since the predictions are unreliable",
            )
        if not self._has_far_rows.any():
            return ()
        is_far = torch.cat(self._far_rows)
        rows = (is_far.nonzero().flatten() + 1).tolist()
        return (
            f"{len(rows):,} of {len(is_far):,} rows are far from those of training in "
            f"{self._names(self._has_far_rows)}, so their predictions are unreliable; rows, counted from 1: "
            f"{listed(map(str, rows), 5)}",
        )

    def _are_shrunk(self) -> torch.Tensor:
        """Mark the columns whose values are all near 0. That is only a few deviations from the mean."""
        means = self._sums / self._num_filled
        deviations = (self._squares / self._num_filled - means.square()).sqrt()
        is_small = UNIT_FACTOR * (means - self._zeros).abs() < self._zeros.abs()
        is_narrow = UNIT_FACTOR * deviations.nan_to_num() < 1
        can_tell = (self._zeros.abs() >= MIN_ZERO_DEVIATIONS) & (self._num_filled >= MIN_SHRUNK)
        return is_small & is_narrow & can_tell & self._has_units

    def _names(self, marks: torch.Tensor) -> str:
        marked = zip(self._columns.values(), marks.tolist(), strict=True)
        return listed(dict.fromkeys(column.name for column, is_marked in marked if is_marked))
