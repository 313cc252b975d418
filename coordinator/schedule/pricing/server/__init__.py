"""Costs of runs with a server."""
