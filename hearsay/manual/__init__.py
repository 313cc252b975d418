"""`hearsay docs`: the pages of the manual, its search, and the help on settings."""
