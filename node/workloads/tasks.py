"""Built-in tasks: what a device optimises and measures."""

from collections.abc import Mapping
from typing import get_args

import torch
from torch import nn

from node.learning.source import Share
from node.learning.supervised import Classification, MultiLabel, Regression
from node.learning.task import Samples, Task, metric_name
from node.workloads.language.grpo import GroupRelativePolicy
from node.workloads.language.solutions import Distillation, LoadTeacher, Solutions
from node.workloads.language.tasks import LanguageModelling, LanguageTask
from protocol.components.loader import call, short
from protocol.data.labels import LabelKind
from protocol.errors import BadInput, nearest
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.sections.learning import TaskSection
from protocol.wire.messages.from_device import Score


class Quadratic(Task):
    """Quadratic losses with a known minimum, one on each device: f_i(p) = sum_k a_ik (p_k - b_ik)^2 / 2.

    A sample is the vector a_i, its label is b_i, and the model is the vector p (`model.kind = "vector"`).
    """

    score = "distance"

    def loss(self, model: nn.Module, batch: Samples) -> torch.Tensor:
        """Return the mean loss of a batch."""
        losses: torch.Tensor = (batch.x * (model(batch.x) - batch.y).square()).sum(1) / 2
        return losses.mean()

    def evaluate(self, model: nn.Module, data: Samples) -> Mapping[str, float]:
        """Return the largest distance of a parameter from the minimum of the mean of all losses."""
        minimum = (data.x * data.y).sum(0) / data.x.sum(0)
        return {"distance": (model(data.x)[0] - minimum).abs().max().item()}


TASKS: Mapping[str, type[Task]] = {
    "classification": Classification,
    "multilabel": MultiLabel,
    "regression": Regression,
    "quadratic": Quadratic,
    "language": LanguageModelling,
}


def create_task(task: TaskSection, load_teacher: LoadTeacher | None = None) -> Task:
    """Return the task of a device; raises BadInput if a user's function returns none.

    load_teacher: needed only to train by distillation.
    """
    match task.kind:
        case "solutions":
            return Solutions(task)
        case "grpo":
            return GroupRelativePolicy(task)
        case "distillation":
            return Distillation(task, load_teacher)
    if not is_custom(task.kind):
        return TASKS[task.kind]()
    own = call("task.kind", task.kind, {}, thaw(task.options))
    if not isinstance(own, Task):
        raise BadInput(f"task.kind = {short(task.kind)}: returns {type(own).__name__}; return a hearsay.Task")
    if own.label_kind not in get_args(LabelKind):
        hint = nearest(str(own.label_kind), get_args(LabelKind))
        raise BadInput(f"task.kind = {short(task.kind)}: has label_kind = {own.label_kind!r}; {hint}")
    return own


def introduce(task: Task, model: nn.Module, share: Share) -> None:
    """Show model and samples to a task whose checks, loss or score depend on them; raises BadInput."""
    if isinstance(task, LanguageTask):
        task.meet(model, share)
    if isinstance(task, Classification) and share.class_weights:
        task.class_weights = torch.tensor(share.class_weights).to(next(model.parameters()).device)
    if isinstance(task, Classification):
        task.decision_offsets = share.decision_offsets
    if isinstance(task, Regression):
        task.reports_r2 = share.validation is not None or bool(share.label_deviations)
        if share.label_deviations:
            task.deviations = torch.tensor(share.label_deviations).to(next(model.parameters()).device)
            task.usual_range = task.deviations.new_tensor(share.label_range).T if share.label_range else None


def score_of(task: Task) -> Score:
    """Return the score of a task, as results name it."""
    return Score(name=metric_name(task.score), higher_is_better=task.higher_is_better)
