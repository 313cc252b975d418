"""`hearsay bench`: measures how long a round takes on this host."""
