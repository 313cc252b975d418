"""Loads custom components from Python files, installed modules and object files."""
