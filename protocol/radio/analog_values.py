"""The numbers that the analog radio reports for each device and round, by their columns in `Run.rounds`."""

MSE = "aggregation_mse"
"""Mean squared error per value of a receiver's sums, against the exact weighted sums of all senders."""
NMSE = "aggregation_nmse"
"""Squared norm of that error, divided by the squared norm of the exact sums."""
ACTIVE_NMSE = "aggregation_nmse_active"
"""The same ratio against the exact sums of only the senders that transmitted."""
ERRORS = (MSE, NMSE, ACTIVE_NMSE)
POWER_SHARE = "tx_power_share"
"""With a limit on the mean power: a sender's mean power in its slots, divided by that limit."""
BUILT_IN = (*ERRORS, POWER_SHARE)
