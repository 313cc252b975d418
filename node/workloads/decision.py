"""Turns the outputs of a model into decisions, for `predict` and inside an exported program."""

import torch

from node.learning.supervised import with_offsets
from protocol.data.schema import Schema
from protocol.errors import BadInput


def class_names(schema: Schema) -> tuple[object, ...]:
    """Return the user's name of each output, or else its number."""
    return tuple(schema.labels.classes or schema.output_names or range(schema.labels.num_outputs))


def decide(outputs: torch.Tensor, schema: Schema, offsets: tuple[float, ...]) -> tuple[torch.Tensor, ...]:
    """Return the labels, with classes as indices, and then any probabilities; raises BadInput.

    offsets: what `task.decision_rule` adds to the logits. They change no probability.
    """
    labels = schema.labels
    if labels.kind == "tokens":
        logits = with_offsets(outputs, offsets)
        # Torch has classes first; an own task may have them last.
        are_last = logits.shape[1] != logits.shape[-1] == labels.num_outputs
        return (logits.argmax(-1 if are_last else 1),)
    flat = outputs.reshape(outputs.shape[0], -1)
    if labels.kind == "numbers":
        numbers = flat[:, 0] if flat.shape[1] == 1 else outputs
        if len(labels.offsets) == flat.shape[1]:
            numbers = numbers.double() + torch.tensor(labels.offsets, dtype=torch.float64).view(
                numbers.shape[1:]
            )
        return (numbers,)
    if labels.kind == "multilabel":
        return (flat > 0).long(), flat.sigmoid()
    num_classes = len(class_names(schema))
    if flat.shape[1] < num_classes:  # as with an own task, which alone knows what they mean
        raise BadInput(
            f"task.kind: the model has {flat.shape[1]} outputs for {num_classes} classes; give it one for "
            f'each, or the task label_kind = "numbers" or "multilabel"'
        )
    logits = flat[:, :num_classes]  # a model may have outputs for classes that the data lack
    return with_offsets(logits, offsets).argmax(1), logits.softmax(1)
