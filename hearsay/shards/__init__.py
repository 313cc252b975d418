"""The part of the data, and the seed, of each device of a script."""
