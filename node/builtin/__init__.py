"""A device with the built-in trainer: assembly.py builds it, and agent.py runs its rounds."""
