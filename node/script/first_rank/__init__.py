"""A device of several ranks, of which only the first takes part in the run.

The first rank is an ordinary device with a copy of the whole model on the host. All ranks enter each call of
the peer together. The others then follow the first rank's orders, to gather or scatter one tensor at a time,
until it sends the result of the call.
"""
# See docs/decisions/scripts.md#devices-of-several-ranks
