"""Collective calls: means of numbers and models on which all devices agree."""
