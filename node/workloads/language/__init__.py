"""Language models on bytes: layers, text, training and decoding."""
