"""What a device reports at the end of a run with validation."""

from typing import Annotated, Literal, TypeAlias

from pydantic import Field, NonNegativeInt

from protocol.wire.messages.base import Message

R2 = "r2"
VALIDATION_LOSS = "validation_loss"
STALLED = "the validation loss has not improved since round"
"""The start of the reason with which all devices stop early."""
CONTINUED = "alone also starts from model.start_from, so only this run's gain counts"
POOR = "worse than a constant; look for outliers, or for rows unlike the training rows"
OUTDONE = "a model of the device's own rows scores better on the test rows than the one in use"
Candidate: TypeAlias = Literal["constant", "ridge", "alone", "common", "fine-tuned"]
Finding: TypeAlias = Literal["helped", "hurt", "no clear difference", "too few rows to tell"]


class SiteVerdict(Message):
    """Whether joining has helped a device, judged on its test set."""

    num_test: NonNegativeInt
    """The number of test samples."""
    scores: Annotated[dict[str, dict[Candidate, float | None]], Field(max_length=8)]
    """For each metric, the score of each model, or None if it is not finite. `joining` uses the first."""
    joining: Finding
    """How the common or fine-tuned model compares with the baselines `alone` and `ridge`. It is `helped` only
    if that model is in use and beats both. Release 0.6 compared with `alone`, whichever model was in use."""
    in_use: Candidate
    """The model that validation prefers, and `hearsay predict` uses."""
    is_continued: bool = False
    """Whether all models, also the one trained alone, have started from `model.start_from`."""

    @property
    def scores_in_use(self) -> dict[str, float]:
        """The finite scores of the model in use, by metric."""
        found = {metric: scores.get(self.in_use) for metric, scores in self.scores.items()}
        return {metric: score for metric, score in found.items() if score is not None}

    @property
    def is_outdone(self) -> bool:
        """Whether the test rows clearly prefer a baseline that validation has not put into use."""
        return self.joining == "hurt" and self.in_use != "alone"

    @property
    def is_poor(self) -> bool:
        """Whether the preferred model scores worse than the constant, unless all test labels are equal."""
        metric, scores = next(iter(self.scores.items()), ("", {}))
        own = scores.get(self.in_use)
        constant = scores.get("constant")
        if own is None or constant is None:
            return False
        return own > constant > 0 if metric == "rmse" else own < constant < 1

    def lines(self) -> list[str]:
        """Return the verdict as text."""
        lines = []
        for metric, scores in self.scores.items():
            listed = ", ".join(f"{name} {score_text(metric, score)}" for name, score in scores.items())
            lines.append(f"{metric_title(metric)} on {self.num_test:,} test rows: {listed}")
        if self.is_poor:
            lines.append(POOR)
        if self.is_outdone:
            lines.append(OUTDONE)
        if self.is_continued:
            lines.append(CONTINUED)
        return [*lines, f"joining: {self.joining}; preferred model: {self.in_use}"]


class Choice(Message):
    """The model that a verdict has put into use, with its test scores by metric."""

    model: Candidate
    metrics: dict[str, float]
    joining: Finding

    @classmethod
    def of(cls, verdict: SiteVerdict) -> "Choice":
        """Return the choice of a verdict."""
        return cls(model=verdict.in_use, metrics=verdict.scores_in_use, joining=verdict.joining)

    def __str__(self) -> str:
        scores = (f"{metric_title(name)} {score_text(name, score)}" for name, score in self.metrics.items())
        return f"{', '.join([self.model, *scores])}; joining: {self.joining}"


def metric_title(metric: str) -> str:
    """Return the name of a metric in a table."""
    return {R2: "R²", "rmse": "RMSE"}.get(metric, metric.replace("_", " "))


def score_text(metric: str, score: float | None) -> str:
    """Return a score with the digits that matter."""
    if score is None:
        return "-"
    if metric != "rmse":
        return f"{score:.3f}"
    return f"{score:,.0f}" if 1000 <= score < 1e7 else f"{score:#.4g}"
