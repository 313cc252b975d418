"""`model.kind = "tabular"`: a linear model plus an MLP of embedded features.

Soft clipping and the factor on each feature follow RealMLP (Holzmüller et al., "Better by default", NeurIPS
2024). The ramps are the piecewise linear encoding of Gorishniy et al. ("On embeddings for numerical features
in tabular deep learning", NeurIPS 2022), with fixed knots, so that no quantiles leave a site.
"""

from collections.abc import Sequence
from itertools import accumulate, pairwise
from math import log, prod

import torch
from torch import nn

from node.learning.global_state.seeded import seeded
from node.learning.model.flat_model import FlatModel, flatten
from node.learning.model.label_scaling import label_scaling
from protocol.data.schema import Schema
from protocol.experiment.experiment import Experiment
from protocol.host.memory import require_free_memory
from protocol.random_streams import Purpose, sub_seed

KNOTS = (-2.0, -1.15, -0.67, -0.32, 0.0, 0.32, 0.67, 1.15, 2.0)
"""The octiles of a standard normal distribution, between two ends."""
NUM_RAMPS = len(KNOTS) - 1
MAX_EMBEDDED = 256
"""More numbers, such as pixels or spectra, get no ramps, which would make the model nine times as large."""
CLIP_DEVIATIONS = 3
LINEAR_SPEED = 3
FACTOR_SPEED = 20
"""With Adam, these parts learn so many times faster than the MLP, which on few rows overfits early."""


class Tabular(nn.Module):
    """Maps encoded rows to logits, or to labels in the user's units. It starts as the best constant.

    Args:
        num_features: The number of inputs.
        numbers: The indices of the inputs that get ramps.
        hidden: The widths of the MLP. Without any, the model is linear.
        scaling: The centre and the scale of each output.
        damps_gradients: Whether SGD trains the amplified parts only as fast as the MLP.
    """

    numbers: torch.Tensor
    knots: torch.Tensor
    centres: torch.Tensor
    scales: torch.Tensor

    def __init__(
        self,
        num_features: int,
        numbers: Sequence[int],
        hidden: Sequence[int],
        scaling: Sequence[tuple[float, float]],
        *,
        damps_gradients: bool = False,
    ) -> None:
        super().__init__()
        self.damps_gradients = damps_gradients
        self.register_buffer("numbers", torch.tensor(numbers, dtype=torch.int64))
        self.register_buffer("knots", torch.tensor(KNOTS))
        self.register_buffer("centres", torch.tensor([centre for centre, _ in scaling]).float())
        self.register_buffer("scales", torch.tensor([scale for _, scale in scaling]).float())
        self.factors = _Factors(num_features)
        self.linear = _zeroed(nn.Linear(num_features, len(scaling)))
        self.mlp = nn.Sequential()
        for widths in pairwise((num_features + NUM_RAMPS * len(numbers), *hidden)):
            self.mlp.extend([nn.Linear(*widths), nn.ReLU()])
        if hidden:
            self.mlp.append(_zeroed(nn.Linear(hidden[-1], len(scaling))))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return the outputs, shape (num_samples, num_outputs)."""
        x = x.flatten(1)
        factors = self.factors(x)
        if self.damps_gradients:
            factors = _with_scaled_gradient(factors, FACTOR_SPEED**-2)
        outputs: torch.Tensor = self.linear(LINEAR_SPEED * factors * x)
        if self.damps_gradients:
            outputs = _with_scaled_gradient(outputs, LINEAR_SPEED**-2)
        if self.mlp:
            clipped = x * (1 + (x / CLIP_DEVIATIONS).square()).rsqrt()
            ramps = self._ramps(x.index_select(1, self.numbers))
            ramps = ramps * factors.index_select(1, self.numbers).unsqueeze(2)
            outputs = outputs + self.mlp(torch.cat([factors * clipped, ramps.flatten(1)], 1))
        return self.centres + self.scales * outputs

    def _ramps(self, numbers: torch.Tensor) -> torch.Tensor:
        """Return ramps with a mean near 0 and a joint variance below that of the number itself."""
        rising = ((numbers.unsqueeze(2) - self.knots[:-1]) / self.knots.diff()).clamp(0, 1)
        means = torch.linspace(1 - 0.5 / NUM_RAMPS, 0.5 / NUM_RAMPS, NUM_RAMPS, device=numbers.device)
        return (rising - means) / 2


class _Factors(nn.Module):
    """A soft selection of features: each has a factor that starts near 0.5, and stays between 0 and 4."""

    def __init__(self, num_features: int) -> None:
        super().__init__()
        self.weight = nn.Parameter(torch.zeros(num_features))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return (4 * torch.sigmoid(FACTOR_SPEED * self.weight - 2)).expand_as(x)


def _with_scaled_gradient(x: torch.Tensor, factor: float) -> torch.Tensor:
    """Return the same values, whose gradient is multiplied by a factor."""
    return x.detach() + factor * (x - x.detach())


def _zeroed(layer: nn.Linear) -> nn.Linear:
    nn.init.zeros_(layer.weight)
    nn.init.zeros_(layer.bias)
    return layer


def build_tabular(experiment: Experiment, schema: Schema) -> FlatModel:
    """Build the model for the columns and labels of a table; raises BadInput."""
    starts = accumulate((column.num_features for column in schema.columns), initial=0)
    numbers = [
        start
        for start, one in zip(starts, schema.columns, strict=False)
        if one.kind in ("numbers", "dates") and one.has_trend
    ]
    # The later rows of a log often leave the range of training, where ramps cannot follow a rising label.
    is_forecast = schema.labels.kind == "numbers" and not all(one.has_trend for one in schema.columns)
    if len(numbers) > MAX_EMBEDDED or is_forecast:
        numbers = []
    num_features = prod(schema.form.shape)
    hidden = experiment.model.hidden
    widths = (num_features + NUM_RAMPS * len(numbers), *hidden, schema.labels.num_outputs)
    size = sum(map(prod, pairwise(widths))) + num_features * widths[-1]
    subject = f"model.kind = tabular: about {size:,} parameters"
    require_free_memory(2 * size * torch.float32.itemsize, subject, "use a smaller model")
    scaling = _output_scaling(experiment, schema)
    with seeded(sub_seed(experiment.seed, Purpose.PARAMETERS)):
        module = Tabular(
            num_features, numbers, hidden, scaling, damps_gradients=experiment.model.damp_gradients
        )
    return flatten(module, experiment.model, saves_frozen=True)


def _output_scaling(experiment: Experiment, schema: Schema) -> list[tuple[float, float]]:
    """Return centres towards which weight decay may pull the outputs without a bias, and the scales."""
    if experiment.task.balances_decisions and schema.class_shares:
        return [(log(share), 1.0) for share in schema.class_shares]
    if not experiment.scales_labels or (experiment.hides_statistics and not schema.label_scaling):
        return [(0.0, 1.0)] * schema.labels.num_outputs
    return label_scaling(experiment, schema)
