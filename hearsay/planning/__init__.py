"""The plan of a run: local steps, aggregation and convergence bounds, computed before anything runs."""
