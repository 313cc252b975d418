"""When slots keep their length although frames are shorter, and the warning that plans and runs then give."""

from collections.abc import Mapping

from protocol.experiment.experiment import Experiment

MIN_SHARE_OF_ROUND = 0.1
"""Overhead below this share of a round with its computing is not worth a warning."""


def has_fixed_slots(experiment: Experiment, *, is_irregular: bool) -> bool:
    """Say whether an exchange reserves time for its longest possible frames.

    is_irregular: whether messages may be short or absent.
    """
    radio = experiment.radio
    if experiment.aggregation.kind == "server" and experiment.has_decisions:  # it polls its clients
        return False
    reserves_rounds = experiment.links_change and not experiment.aggregation.staleness_rounds
    fits_frames = radio.has_idealised_rate or (is_irregular and radio.has_free_side_information)
    return radio.access == "tdma" or (reserves_rounds and not fits_frames)


def unused_slots_warning(experiment: Experiment, causes: Mapping[str, str], unused: float) -> str:
    """Return the warning that a share of the slots' time is unused, given each cause with its remedy."""
    remedies = list(causes.values())
    if experiment.radio.access == "tdma" and not experiment.links_change:
        remedies.append('set radio.access = "parallel"')
    return (
        f"slots {' and '.join(causes)}, so {min(unused, 0.99):.0%} of their time is unused; "
        f"to shorten a round, {', or '.join(remedies)}"
    )
