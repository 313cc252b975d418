"""Neighbours of a round: a pure function of seed and round, so that devices need no coordinator for it."""
