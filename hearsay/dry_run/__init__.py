"""`hearsay join --dry-run`: what a run would disclose of a site, and a policy to start from."""
