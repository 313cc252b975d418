"""The stored verdict of a device, which decides whether it uses the common model or a personal one."""

from pathlib import Path

from protocol.errors import BadInput
from protocol.host.storage.files import read_stored
from protocol.host.storage.run_files import personal_file, verdict_file
from protocol.wire.messages.validation import SiteVerdict


def read_verdict(folder: Path, device: int) -> SiteVerdict | None:
    """Return the verdict of a device, or None if the folder has none; raises BadInput."""
    return read_stored(folder / verdict_file(device), SiteVerdict.model_validate_json, "delete it")


def personal_model(folder: Path, device: int) -> Path | None:
    """Return the file of a device's personal model, or None if it uses the common one; raises BadInput."""
    verdict = read_verdict(folder, device)
    if verdict is None or verdict.in_use == "common":
        return None
    file = folder / personal_file(device)
    if not file.is_file():
        raise BadInput(f"{file}: is missing; restore it, or use the common model with --common")
    return file
