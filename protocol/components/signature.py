"""The signatures of users' functions, whose annotations may name what only a type checker imports."""

import inspect
from annotationlib import Format
from collections.abc import Callable


def signature(function: Callable[..., object]) -> inspect.Signature:
    """Return `inspect.signature`, with forward references for undefined names in annotations."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)  # noqa: TID251
