"""Opacus, which is an extra, and imported only for private runs."""

import importlib
import warnings
from types import ModuleType

from protocol.errors import BadInput
from protocol.host.extras import needs

HARMLESS = (
    "Full backward hook is firing when gradients are computed with respect to module outputs",
    "Optimal order is the (smallest|largest) alpha",  # epsilon is an upper bound all the same
)
"""Warnings of torch and Opacus about which a user can do nothing."""


def opacus(module: str) -> ModuleType:
    """Return a module of Opacus; raises BadInput if it is not installed."""
    try:
        found = importlib.import_module(f"opacus.{module}")
    except ModuleNotFoundError as error:
        raise BadInput(f"[privacy]: {needs('opacus', 'privacy')}") from error
    for message in HARMLESS:  # for good: `catch_warnings` fails if devices are threads
        warnings.filterwarnings("ignore", message, UserWarning)
    return found
