"""`hearsay doctor`: checks whether a run would start on this machine."""
