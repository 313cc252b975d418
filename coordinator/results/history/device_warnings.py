"""The warnings that devices have reported, with equal ones merged."""

from collections.abc import Iterable

from protocol.wire.messages.from_device import IDENTICAL_STEPS
from protocol.wording import name_devices

MAX_LINES = 100


class DeviceWarnings:
    """The devices that have reported each warning."""

    def __init__(self) -> None:
        self._devices: dict[str, set[int]] = {}
        self._first_with: dict[str, int] = {}

    def __len__(self) -> int:
        """Return the number of different warnings."""
        return len(self._devices)

    def add(self, device: int, warnings: Iterable[str]) -> None:
        """Add warnings of a device; control characters, which a terminal would obey, become spaces."""
        for warning in warnings:
            line = "".join(one if one.isprintable() else " " for one in warning)
            if line not in self._devices and len(self) >= MAX_LINES:
                line = "further warnings are in events.jsonl"
            self._devices.setdefault(line, set()).add(device)

    def compare_steps(self, device: int, steps_hash: str) -> None:
        """Add a warning if another device has reported the same hash."""
        if (first := self._first_with.setdefault(steps_hash, device)) != device:
            self.add(first, [IDENTICAL_STEPS])
            self.add(device, [IDENTICAL_STEPS])

    def lines(self) -> list[str]:
        """Return each warning with its devices, in the order of their first arrival."""
        return [f"{name_devices(sorted(devices))}: {line}" for line, devices in self._devices.items()]
