"""Measured networks: files of links, contacts and positions, and what they say of each round."""
