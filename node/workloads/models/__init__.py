"""The built-in networks, and the building and loading of any model; build.py is the entry."""
