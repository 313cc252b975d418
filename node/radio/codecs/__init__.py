"""Codecs: the objects with which an algorithm turns values into packets, and packets into values."""
