"""The sources of a device's model in one round: its own training, and the neighbours whose values it mixed.

The steps of a round are numbered alike on all devices. Values that are mixed in a step can contain all that
their sender had trained or mixed in earlier steps.
"""
# See docs/decisions/results.md#reach

from typing import TypeAlias

from pydantic import NonNegativeInt

Source: TypeAlias = tuple[NonNegativeInt, NonNegativeInt, int]
"""The step, the sender, and the age of its values in rounds; an asynchronous sender may also be ahead."""

OPENING, TRAINING, EXCHANGE = range(3)
"""Steps: a model that precedes the local steps, the local steps, and the first step of the exchange."""
