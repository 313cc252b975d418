"""One module for each kind of data, which finds its samples."""
