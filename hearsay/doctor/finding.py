"""The result of a check: green, yellow or red, what was found, and a remedy."""

import re
from typing import Literal, TypeAlias

from coordinator.results.models import Frozen
from hearsay.doctor.launchers import Launcher

Status: TypeAlias = Literal["green", "yellow", "red"]
MIB, GIB = 2**20, 2**30


class Finding(Frozen):
    """The result of one check; a red one names the launchers that it stops."""

    check: str
    status: Status
    found: str
    remedy: str = ""
    stops: tuple[Launcher, ...] = ()
    fits: int | None = None
    """Number of devices that fit, if this check limits it."""


def size(num_bytes: float) -> str:
    """Format a number of bytes in MiB or GiB."""
    return f"{num_bytes / GIB:.1f} GiB" if num_bytes >= GIB else f"{num_bytes / MIB:.0f} MiB"


def release(version: str) -> tuple[int, ...]:
    """Return major and minor of a version such as v2.24.6-desktop.1."""
    numbers = re.match(r"v?(\d+)\.(\d+)", version)
    return tuple(map(int, numbers.groups())) if numbers else (0, 0)
