"""Formats counts, lists and durations for messages, so that all of them read alike."""

from collections.abc import Collection, Iterable

_UNITS_S = {"days": 86_400, "h": 3600, "min": 60}

MARK = "†"
"""Follows a mean that includes a run with a fault."""
APART = "devices did not learn together"
APART_NOTE = f"{MARK} includes runs whose {APART}"
_PREFIXES = {4: "T", 3: "G", 2: "M", 1: "k", 0: "", -1: "m", -2: "µ", -3: "n", -4: "p"}


def count(number: int, noun: str) -> str:
    """Format a number with its noun, in the plural if needed."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def first_few(items: Iterable[object], at_most: int = 8, separator: str = ", ") -> str:
    """Join the first items, and count the others."""
    texts = list(map(str, items))
    more = f" and {len(texts) - at_most:,} more" if len(texts) > at_most else ""
    return separator.join(texts[:at_most]) + more


def name_devices(devices: Collection[object], noun: str = "device") -> str:
    """Return "device 1" or "devices 1, 2", or the same with another noun. A long list is shortened."""
    return f"{noun}{'s' * (len(devices) > 1)} {first_few(devices)}"


def with_prefix(value: float, unit: str, form: str = ".3g") -> str:
    """Write a quantity with the SI prefix that leaves one to three digits before the point."""
    power = next((power for power in _PREFIXES if abs(value) >= 1000.0**power), 0)
    return f"{value / 1000.0**power:{form}} {_PREFIXES[power]}{unit}"


def duration(seconds: float) -> str:
    """Format a time span in the unit that suits it, from milliseconds to days."""
    for unit, unit_s in _UNITS_S.items():
        if seconds >= 2 * unit_s:
            return f"{seconds / unit_s:,.1f} {unit}"
    return f"{seconds * 1e3:.3g} ms" if 0 < seconds < 0.9995 else f"{seconds:.3g} s"
