"""`hearsay bench compare`: significant differences between two measurements."""
