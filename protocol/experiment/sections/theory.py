"""Section `theory` of an experiment: constants of the convergence bounds, as far as they are known."""

from typing import Annotated

from pydantic import Field

from protocol.experiment.base.section import Section
from protocol.theory.constants import Constants


class Theory(Section):
    """Constants of the convergence bounds (see `hearsay docs theory`), where an omitted value is unknown.

    `hearsay plan` always uses them; the following condition is that of a run.
    """

    smoothness: Annotated[float | None, Field(gt=0, allow_inf_nan=False)] = None
    """Smoothness constant L, the Lipschitz constant of the gradient of every device's loss."""
    gradient_variance: Annotated[float | None, Field(ge=0, allow_inf_nan=False)] = None
    """Variance sigma^2: the mean squared L2 distance between a minibatch gradient and the full gradient of
    its device's loss."""
    heterogeneity: Annotated[float | None, Field(ge=0, allow_inf_nan=False)] = None
    """Heterogeneity zeta^2: an upper bound on the squared L2 distance between a device's gradient and the
    mean gradient."""
    initial_gap: Annotated[float | None, Field(gt=0, allow_inf_nan=False)] = None
    """Initial gap Delta: the mean loss of the initial parameters minus `loss_floor`."""
    target: Annotated[float | None, Field(gt=0, allow_inf_nan=False)] = None
    """Target epsilon for the squared L2 norm of the mean gradient, averaged over the rounds."""
    loss_floor: Annotated[float, Field(allow_inf_nan=False)] = 0.0
    """Lower bound F_inf of the mean loss, which is 0 for cross-entropy."""

    @property
    def constants(self) -> Constants | None:
        """All constants that the bounds need; None if one of them is unknown."""
        if (
            self.smoothness is None
            or self.gradient_variance is None
            or self.heterogeneity is None
            or self.initial_gap is None
        ):
            return None
        return Constants(
            smoothness=self.smoothness,
            gradient_variance=self.gradient_variance,
            heterogeneity=self.heterogeneity,
            initial_gap=self.initial_gap,
        )
