"""Compares an estimate with the free memory, before the system would kill the process without a message."""

from protocol.errors import BadInput
from protocol.host.cgroup import free_memory_bytes
from protocol.host.notes import note

TOLERANCE = 4 / 3
"""Factor by which an estimate may be too high."""


def require_free_memory(needed_bytes: float, subject: str, remedy: str) -> None:
    """Raise BadInput if an estimate cannot fit, and warn if it may not.

    Args:
        needed_bytes: The estimate.
        subject: What needs the memory, in the plural, after the setting or file that causes it.
        remedy: What the user can do.
    """
    if shortage := memory_shortage(needed_bytes):
        line = f"{subject} {shortage}; {remedy}"
        if needed_bytes > TOLERANCE * free_memory_bytes():
            raise BadInput(line)
        note(f"warning: {line}")


def memory_shortage(needed_bytes: float) -> str:
    """Return the end of a sentence that compares an estimate with the free memory; empty if it fits."""
    free_bytes = free_memory_bytes()
    if needed_bytes <= free_bytes:
        return ""
    return f"need about {needed_bytes / 1e9:,.1f} GB of memory, and {free_bytes / 1e9:,.1f} GB are free"
