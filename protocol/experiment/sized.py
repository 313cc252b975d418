"""An experiment with the sizes that only devices know: those of their data, and of a custom method's message.

The length of a local epoch depends on the first, and frames and slots depend on the second.
"""

from collections.abc import Mapping, Sequence

from pydantic import Field

from protocol.experiment.base.method_specs import DeclaredMethod, MethodSpec
from protocol.experiment.experiment import Experiment


class _Sized(Experiment):
    num_samples: tuple[int, ...] = Field(default=(), exclude=True)
    declared_method: DeclaredMethod | None = Field(default=None, exclude=True)
    tensor_shapes: tuple[tuple[str, tuple[int, ...]], ...] = Field(default=(), exclude=True)


def with_sizes(experiment: Experiment, num_samples: Sequence[int]) -> Experiment:
    """Return the experiment for devices with so many training samples; itself if it counts local steps."""
    if not experiment.training.local_epochs:
        return experiment
    return _Sized(**dict(experiment) | {"num_samples": tuple(num_samples)})


def sizes_of(experiment: Experiment) -> tuple[int, ...]:
    """Return the training samples of each device; empty if they do not matter, or are not known yet."""
    return experiment.num_samples if isinstance(experiment, _Sized) else ()


def with_method(experiment: Experiment, declared: DeclaredMethod | None) -> Experiment:
    """Return the experiment with the declaration of its custom method; itself if it has none."""
    return experiment if declared is None else _Sized(**dict(experiment) | {"declared_method": declared})


def with_shapes(experiment: Experiment, shapes: Mapping[str, Sequence[int]]) -> Experiment:
    """Return the experiment with the shapes of the shared tensors, which a custom method may read."""
    return _Sized(**dict(experiment) | {"tensor_shapes": tuple(shapes.items())})


def shapes_of(experiment: Experiment) -> dict[str, tuple[int, ...]]:
    """Return the shapes of `with_shapes`; empty if they are not known."""
    return dict(experiment.tensor_shapes) if isinstance(experiment, _Sized) else {}


def method_of(experiment: Experiment) -> DeclaredMethod | None:
    """Return the declaration of a custom method; None for a built-in one, or if it is not known yet."""
    return experiment.declared_method if isinstance(experiment, _Sized) else None


def method_spec_of(experiment: Experiment) -> MethodSpec:
    """Return what the method sends, keeps and needs, with all that a custom one has declared."""
    declared = method_of(experiment)
    return declared.spec if declared else experiment.aggregation.method_spec


def message_size(experiment: Experiment) -> int | None:
    """Return the numbers in a message of a custom method; None unless it has declared a shape of its own."""
    declared = method_of(experiment)
    return declared.num_values if declared else None


def has_variable_messages(experiment: Experiment) -> bool:
    """Say whether a custom method has declared that it chooses the length of each message."""
    declared = method_of(experiment)
    return declared is not None and declared.variable


def has_irregular_messages(experiment: Experiment) -> bool:
    """Say whether a custom method has declared that a message may be short, or absent."""
    declared = method_of(experiment)
    return declared is not None and (declared.variable or declared.optional)


def reserve_note(experiment: Experiment) -> str:
    """Return the words that follow the cost of an exchange in a message, if it may really be lower."""
    return " at the declared maximum length of a message" if has_variable_messages(experiment) else ""
