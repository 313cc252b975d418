"""Runs in the foreground of a terminal: what `hearsay run`, `launch`, `resume` and `stop` do."""
