"""Experiments as files for other launchers."""
