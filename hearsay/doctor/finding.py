"""The result of a check: green, yellow or red, what was found, and a remedy."""

import re
from typing import Literal, TypeAlias

from coordinator.results.models import Frozen
from hearsay.doctor.launchers import Launcher

Status: TypeAlias = Literal["green", "yellow", "red"]
MIB, GIB = 2**20, 2**30
UNKNOWN = "unknown, since no device process could be started"


class Finding(Frozen):
    """The result of one check; a red one names the launchers that it stops."""

    check: str
    status: Status
    found: str
    remedy: str = ""
    stops: tuple[Launcher, ...] = ()
    fits: int | None = None
    """Number of devices that fit, if this check limits it."""


def green(check: str, found: str, fits: int | None = None) -> Finding:
    """Return the finding of a check that has passed."""
    return Finding(check=check, status="green", found=found, fits=fits)


def yellow(
    check: str, found: str, remedy: str = "fix the device check first", fits: int | None = None
) -> Finding:
    """Return a doubt; by default it is that no device has answered."""
    return Finding(check=check, status="yellow", found=found, remedy=remedy, fits=fits)


def red(
    check: str, found: str, remedy: str, stops: tuple[Launcher, ...] = (), fits: int | None = None
) -> Finding:
    """Return an obstacle, with the launchers that it stops."""
    return Finding(check=check, status="red", found=found, remedy=remedy, stops=stops, fits=fits)


def size(num_bytes: float) -> str:
    """Format a number of bytes in MiB or GiB."""
    return f"{num_bytes / GIB:.1f} GiB" if num_bytes >= GIB else f"{num_bytes / MIB:.0f} MiB"


def release(version: str) -> tuple[int, ...]:
    """Return major and minor of a version such as v2.24.6-desktop.1."""
    numbers = re.match(r"v?(\d+)\.(\d+)", version)
    return tuple(map(int, numbers.groups())) if numbers else (0, 0)
