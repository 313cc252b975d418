"""Curves, tables and figures that compare finished runs."""
