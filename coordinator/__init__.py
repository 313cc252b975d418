"""The coordinator of a run: builds its network, starts and supervises its devices, and records results."""
