"""`hearsay reproduce`: runs the comparisons of the two papers again, and writes one page for each."""
