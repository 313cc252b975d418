"""Names of files with `{device}`, which stand for another file on each device."""

from os.path import lexists
from pathlib import Path

DEVICE = "{device}"


def is_per_device(file: str | Path) -> bool:
    """Say whether each device has its own file of this name."""
    return DEVICE in str(file)


def of_device(file: str | Path, device: int) -> str:
    """Return the name of the file of one device."""
    return str(file).replace(DEVICE, str(device))


def moved_name(file: Path) -> Path:
    """Return what a file is called in another folder: its name, with the folders that tell devices apart."""
    first = next((k for k, part in enumerate(file.parts) if is_per_device(part)), -1)
    return Path(*file.parts[first:])


def lacks_site_files(file: str | Path, num_devices: int) -> bool:
    """Return whether each device has its own file, and that of some device is not on this host."""
    devices = range(num_devices if is_per_device(file) else 0)
    return not all(lexists(of_device(file, device)) for device in devices)
