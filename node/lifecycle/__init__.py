"""How a device connects to a run, takes part in it, and leaves it."""
