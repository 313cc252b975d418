"""The options of `python -m node` that prepare or inspect a run, a module for each."""
