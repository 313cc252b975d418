"""Tables as people save them: from a file to cells, to values, to features."""
