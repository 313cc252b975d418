"""`hearsay link`: simulates one link and compares it with theory."""
