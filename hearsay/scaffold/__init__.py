"""`hearsay init`: a first experiment file, from an example or for a table."""
