"""Section `validation` of an experiment: early stopping, and the verdict of each site."""

from typing import Annotated

from pydantic import Field

from protocol.experiment.base.condition import When
from protocol.experiment.base.section import Section


class Validation(Section):
    """Early stopping and the choice of the final model; see `hearsay docs tables`."""

    fraction: Annotated[float, Field(ge=0, le=0.5)] = 0.0
    """Share of validation data. Fraction of each device's training samples, or of their groups, that is held
    out for validation. Each device ends with its model of the round with the lowest pooled validation loss. 0
    disables validation."""
    every_rounds: Annotated[int, Field(ge=1)] = 1
    """Number of rounds between validations. The last round is always validated."""
    patience_rounds: Annotated[int, Field(ge=0)] = 30
    """Number of rounds without a lower validation loss after which all devices stop. 0 runs all rounds."""
    cap_loss: Annotated[bool, When("task.kind = classification|multilabel")] = True
    """Robust validation loss. Whether a sample's loss counts only up to ln(5 * number of classes), so that a
    few confident errors do not decide the best round."""
    verdict: bool = False
    """Comparison with training alone. Whether each device afterwards also trains alone and fine-tunes the
    common model, to show whether joining has helped. `hearsay predict` uses such a personal model if
    validation clearly prefers it."""
    final_rounds: Annotated[int, Field(ge=0)] = 0
    """Number of further rounds on all rows, including those held out for validation and testing, but not
    those of `data.test` or `data.test_file`. Scores, verdicts and costs precede these rounds."""

    @property
    def is_on(self) -> bool:
        """Whether devices hold out validation samples."""
        return self.fraction > 0

    def is_due(self, rounds_done: int, num_rounds: int) -> bool:
        """Return whether a training of `num_rounds` rounds is validated after `rounds_done` of them."""
        return rounds_done % self.every_rounds == 0 or rounds_done == num_rounds

    def has_stalled(self, rounds_done: int, best_round: int) -> bool:
        """Return whether the best round is so long ago that training stops."""
        return 0 < self.patience_rounds <= rounds_done - best_round
