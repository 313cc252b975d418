"""The optional features of a round, one in each file. node/rounds/create.py lists those that a run uses."""
