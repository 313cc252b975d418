"""`hearsay sweep`: runs over a grid of settings, averaged over seeds."""
