"""Pretrained models of transformers; that package is imported only when one is loaded."""
