"""Fixed functions that turn signals, texts and images into vectors, on which the model for tables trains."""
