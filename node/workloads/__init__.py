"""What the built-in trainer can learn: data sets, models and tasks. A round imports none of them."""
