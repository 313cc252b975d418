"""The files of custom components that this process has imported."""

custom_files: dict[str, bytes] = {}
"""Path -> content at the time of the import; empty if that is unknown. Errors in these files are explained
to their authors."""
