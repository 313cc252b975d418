"""Secure aggregation: devices learn the values of others only as sums."""
