"""The second baseline of a verdict: scikit-learn's ridge regression on the rows of one site."""

from math import isqrt

import numpy as np
import torch
from torch.nn.functional import one_hot

from node.learning.inputs import Inputs
from node.learning.model.own_scaling import OwnScaling, scale_inputs
from node.learning.source import SampleSource, Share
from node.validation.site_scaling import fitted_labels
from protocol.data.labels import IGNORED
from protocol.data.schema import SampleForm
from protocol.experiment.sections.learning import TaskSection
from protocol.host.progress import report_progress

PENALTIES = np.logspace(-3, 4, 8)
MIN_ROWS = 3
MAX_FEATURES = 20_000
MAX_VALUES = 20_000_000
MAX_OPERATIONS = 10**10
"""Larger data sets are subsampled, so that the fit takes seconds and some hundred MB."""


def ridge_predictions(
    share: Share, form: SampleForm, task: TaskSection, scaling: OwnScaling
) -> torch.Tensor | None:
    """Fit the training and validation rows, and return the labels that are predicted for the test rows.

    The penalty is chosen by leave-one-out validation. Classes are fitted as one-hot vectors, as in
    `RidgeClassifierCV`. The result is None unless samples are arrays of floats of one moderate size.
    """
    num_features = int(np.prod(form.shape))
    if form.dtype != "float32" or form.varies or form.is_collated or not 0 < num_features <= MAX_FEATURES:
        return None
    from sklearn.linear_model import RidgeCV  # slow to import

    def features(x: Inputs) -> torch.Tensor:
        report_progress()
        return scale_inputs(x.reshape(-1, num_features).cpu(), scaling).double()

    sources = [one for one in (share.train, share.validation) if one]
    labels = torch.cat([fitted_labels(share, one, task.kind) for one in sources])
    is_used = _subsample(len(labels), num_features)
    if task.kind == "classification":
        is_used &= labels[:, 0] != IGNORED
    if is_used.sum() < MIN_ROWS:
        return None
    x = torch.cat([features(one) for one in _chosen_inputs(sources, is_used)])
    targets = labels[is_used]
    if not (x.isfinite().all() and targets.isfinite().all()):
        return None
    weights = None
    if task.kind == "classification":
        classes, indices, sizes = torch.unique(targets[:, 0], return_inverse=True, return_counts=True)
        targets = one_hot(indices).double()
        if task.favours_rare_classes:
            weights = (sizes.double().mean() / sizes[indices]).numpy()
    model = RidgeCV(PENALTIES).fit(x.numpy(), targets.numpy(), weights)
    slopes = torch.tensor(model.coef_).reshape(-1, num_features)
    outputs = torch.cat([features(one) @ slopes.T for one, _ in share.test.in_batches()])
    outputs += torch.tensor(model.intercept_)
    if task.kind == "classification":
        return torch.take(classes, outputs.argmax(1, keepdim=True))
    return (outputs > 0.5).double() if task.kind == "multilabel" else outputs


def _subsample(num_rows: int, num_features: int) -> torch.Tensor:
    """Mark as many rows as the limits allow. The cost grows with the square of the shorter side."""
    affordable = max(MAX_OPERATIONS // num_features**2, isqrt(MAX_OPERATIONS // num_features))
    order = torch.randperm(num_rows, generator=torch.Generator().manual_seed(0))
    return order < min(affordable, MAX_VALUES // num_features)


def _chosen_inputs(sources: list[SampleSource], is_used: torch.Tensor) -> list[torch.Tensor]:
    chosen = []
    start = 0
    for source in sources:
        for x, y in source.in_batches():
            chosen.append(x.cpu()[is_used[start : start + len(y)]])
            start += len(y)
    return chosen
