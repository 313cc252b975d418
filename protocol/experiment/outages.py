"""Which outages matter; sites and the coordinator judge them by the same rules."""

from math import ceil

from protocol.experiment.experiment import Experiment

LONG_SHARE = 0.1
"""Share of a run's rounds from which an outage is long, within the following bounds."""
MIN_LONG_ROUNDS, MAX_LONG_ROUNDS = 3, 20
SLACK_ROUNDS = 2
"""By how much the rounds of neighbours may differ when a planned fault begins or ends."""


def long_outage_rounds(num_rounds: int) -> int:
    """Return the number of rounds from which an outage is long, in a run of `num_rounds`."""
    return min(max(ceil(LONG_SHARE * num_rounds), MIN_LONG_ROUNDS), MAX_LONG_ROUNDS)


def is_planned(experiment: Experiment, device: int, neighbour: int, round_: int) -> bool:
    """Say whether a planned fault explains an outage from a round on; it may leave devices out of step."""
    slack = SLACK_ROUNDS + experiment.aggregation.staleness_rounds
    return any(
        fault.round - slack <= round_ < fault.round + fault.rounds + slack
        and (
            fault.hits(device, neighbour)
            or fault.hits(neighbour, device)
            or (fault.kind in ("kill", "pause", "slow") and bool({device, neighbour} & set(fault.devices)))
        )
        for fault in experiment.fault
    )
