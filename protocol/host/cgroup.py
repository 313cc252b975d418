"""Limits of the control group of this process. In a container they count, not the resources of the host.

Both versions of cgroups are supported. The limits of the group and of all groups above it apply; a missing
file, or one without a limit, limits nothing. `root` is the root of the file system.
"""

from collections.abc import Iterator
from pathlib import Path

from protocol.host.system import available_memory_bytes


def free_memory_bytes() -> int:
    """Return the memory that both the host and the group of this process have left."""
    return min(one for one in (available_memory_bytes(), memory_left_bytes(Path("/"))) if one is not None)


def memory_left_bytes(root: Path) -> int | None:
    """Return the bytes that may still be allocated; None without a limit.

    Inactive pages of files count as free. Version 1 writes a number near 2^63 where there is no limit.
    """
    left = []
    for folder in _folders(root, "memory"):
        limit = _number(folder / "memory.max") or _number(folder / "memory.limit_in_bytes")
        used = _number(folder / "memory.current") or _number(folder / "memory.usage_in_bytes") or 0
        if limit is not None:
            left.append(max(0, limit - max(0, used - _idle_bytes(folder))))
    return min(left, default=None)


def cores(root: Path) -> float | None:
    """Return the limit of CPU time in cores, None without a limit."""
    quotas = []
    for folder in _folders(root, "cpu"):
        words = _words(folder / "cpu.max") or [
            *_words(folder / "cpu.cfs_quota_us"),
            *_words(folder / "cpu.cfs_period_us"),
        ]
        if len(words) == 2 and words[0].isdecimal() and words[1].isdecimal():
            quotas.append(int(words[0]) / int(words[1]))
    return min(quotas, default=None)


def threads_left(root: Path) -> int | None:
    """Return how many threads may still be started, None without a limit; the controller is called pids."""
    left = []
    for folder in _folders(root, "pids"):
        limit = _number(folder / "pids.max")
        if limit is not None:
            left.append(max(0, limit - (_number(folder / "pids.current") or 0)))
    return min(left, default=None)


def _folders(root: Path, controller: str) -> Iterator[Path]:
    """Yield the folders of this process's group and of the groups above it, in each hierarchy of controller.

    In a container the group may have its name on the host, while only its own folder is mounted, as the top
    one.
    """
    mount = root / "sys/fs/cgroup"
    for line in _lines(root / "proc/self/cgroup"):
        _, _, rest = line.partition(":")
        controllers, _, name = rest.partition(":")
        if controllers and controller not in controllers.split(","):
            continue
        top = mount / controller if controllers else mount
        group = top / name.strip("/")
        yield from (folder for folder in (group, *group.parents) if folder.is_relative_to(top))


def _idle_bytes(folder: Path) -> int:
    """Return the bytes of inactive file pages; version 1 has a line that includes the groups below."""
    stat = dict(line.split(" ", 1) for line in _lines(folder / "memory.stat") if " " in line)
    return int(stat.get("total_inactive_file", stat.get("inactive_file", "0")))


def _number(file: Path) -> int | None:
    words = _words(file)
    return int(words[0]) if words and words[0].isdecimal() else None


def _words(file: Path) -> list[str]:
    return " ".join(_lines(file)).split()


def _lines(file: Path) -> list[str]:
    try:
        return file.read_text(encoding="utf-8").splitlines()
    except OSError, UnicodeDecodeError:  # other version, not mounted, or not readable
        return []
