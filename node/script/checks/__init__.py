"""Checks that what a script trains is what is averaged."""
