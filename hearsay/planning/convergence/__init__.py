"""The part of a plan that comes from the convergence theory."""
