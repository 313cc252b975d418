"""Converts what earlier releases stored into the current format, in memory."""
