"""Drops the oldest reports from the log of a site, which keeps all that a restart reads."""

from pathlib import Path

from pydantic import ValidationError

from coordinator.results.history.energy_totals import joules_of
from coordinator.results.sites.log_format import Trimmed
from coordinator.results.sites.reader import Entry
from protocol.host.storage.files import atomic_file
from protocol.wire.messages.from_device import Report


def trim(file: Path, excess_bytes: int) -> int:
    """Replace up to so many bytes of reports by their energy; return the bytes freed. Raises OSError.

    The first and the last report stay, since they show which rounds the process took part in.
    """
    size_bytes, num_reports, joules = file.stat().st_size, 0, list[float]()
    pending, pending_j = b"", 0.0
    with atomic_file(file, flushed=True) as draft, file.open("rb") as lines, draft.open("wb") as kept:
        rest = b""
        for line in lines:
            if not line.endswith(b"\n") or excess_bytes <= 0:
                rest = line
                break
            try:
                message = Entry.model_validate_json(line).message
            except ValidationError:  # the header, or a message that is not merged
                message = None
            num_reports += isinstance(message, Report)
            if isinstance(message, Trimmed):
                joules.append(message.joules)
            elif isinstance(message, Report) and num_reports > 1:
                if pending:
                    joules.append(pending_j)
                    excess_bytes -= len(pending)
                pending, pending_j = line, joules_of(message)
            else:
                kept.write(line)
        if joules:
            kept.write(
                Entry(wall_s=0, message=Trimmed(joules=sum(joules))).model_dump_json().encode() + b"\n"
            )
        kept.writelines((pending, rest))
        kept.writelines(lines)
    return size_bytes - file.stat().st_size
