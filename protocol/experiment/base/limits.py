"""The largest runs that an experiment can describe."""

MAX_DEVICES = 16_384
"""Largest number of devices in a run."""
MAX_CLIENTS = 10_000_000
MIN_SECURE_DEVICES = 3
"""Fewest devices in a secure sum. Of two, each could subtract its own values."""
MAX_ROUNDS = 10_000_000
"""Largest number of rounds in a run, and the open end of a run of scripts."""
