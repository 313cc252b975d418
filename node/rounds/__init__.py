"""A round apart from its local steps, which the built-in trainer and training scripts share."""
