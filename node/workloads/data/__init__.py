"""From the data that an experiment names to the batches of a device; datasets.py is the entry."""
