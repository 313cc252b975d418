"""The points of a sweep: their grid, their runs, and the record of their results."""
