"""The weights of classes in the loss and in decisions, which are the same on all devices."""

from collections.abc import Iterable, Sequence
from math import fsum, log

from protocol.data.labels import ClassSizes, LabelCode, class_indexer
from protocol.data.schema import DataSummary, Schema, estimated_classes
from protocol.data.spelling import listed
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment

MIN_CLASS_SAMPLES = 10
"""A balanced decision favours no class more than one of this size: it may be a misspelt label."""


def balanced_weights(
    of_devices: Iterable[ClassSizes], labels: LabelCode, experiment: Experiment
) -> tuple[float, ...]:
    """Return weights with which all classes count equally in the objective; 1 for a class without samples.

    Devices count as they do in the objective. With equal device weights, a small device with only a rare
    class already amplifies that class, and weights from pooled counts would amplify it again.
    """
    training, index, shares = experiment.training, class_indexer(labels), [0.0] * labels.num_outputs
    for sizes in of_devices:
        total: float = sum(size for _, size in sizes)
        if training.device_weights == "samples":
            total = 1
        elif training.local_epochs:  # a device counts by its steps
            total = training.local_epochs / training.epochs_per_round(int(total))
        for label, size in sizes:
            shares[index(label)] += size / total
    mean = fsum(shares) / max(1, sum(map(bool, shares)))
    return tuple(mean / share if share else 1.0 for share in shares)


def with_balanced_weights(schema: Schema, summaries: Sequence[DataSummary], experiment: Experiment) -> Schema:
    """Return the schema with the weights for the local data of these devices, if they have sent counts."""
    if schema.dictionary or not any(one.train_classes or one.labels.min_count for one in summaries):
        return schema
    sizes = (estimated_classes(one, schema.labels) for one in summaries)
    weights = balanced_weights(sizes, schema.labels, experiment) if experiment.task.balances_classes else ()
    return schema.model_copy(update={"class_weights": weights})


def class_weights(experiment: Experiment, schema: Schema) -> tuple[float, ...]:
    """Return the weights that the experiment or the schema lists; empty for none. Raises BadInput."""
    setting, labels = experiment.task.class_weights, schema.labels
    if setting == "none" or experiment.task.kind != "classification":
        return ()
    weights = schema.class_weights if setting == "balanced" else setting
    if len(weights) != labels.num_outputs:
        source = "the schema" if setting == "balanced" else "the list"
        names = listed(map(str, labels.classes or schema.output_names or range(labels.num_outputs)))
        raise BadInput(
            f"task.class_weights: {source} has {len(weights)} weights for {labels.num_outputs} classes; "
            f"list one for each, in this order: {names}"
        )
    return weights


def decision_offsets(experiment: Experiment, schema: Schema) -> tuple[float, ...]:
    """Return what `task.decision_rule` adds to each logit before the largest is chosen; empty for nothing.

    See Menon et al., "Long-tail learning via logit adjustment", ICLR 2021.
    """
    if not experiment.task.balances_decisions:
        return ()
    return balancing_offsets(share * schema.num_train for share in schema.class_shares)


def balancing_offsets(class_sizes: Iterable[float]) -> tuple[float, ...]:
    """Return the offsets that remove the frequencies of the classes from the logits of a model."""
    return tuple(-log(max(size, MIN_CLASS_SAMPLES)) for size in class_sizes)
