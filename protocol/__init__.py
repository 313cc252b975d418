"""The library that devices and the coordinator share: settings, radio models, link layer and theory.

Only `wire` is a protocol in the narrow sense.
"""
