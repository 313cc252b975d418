"""The format of run folders, sweep folders and checkpoints, which is counted apart from that of the wire.

Release 0.N writes format N, and refuses higher ones. Folders state their number from format 3 on. It is
that of the last release that wrote into the folder, so readers go by the content of each file.
"""

import json
from pathlib import Path

from protocol.errors import BadInput
from protocol.host.storage.files import atomic_file, read_stored

FORMAT = 12
FORMAT_FILE = "format.json"


def write_format(folder: Path) -> None:
    """Mark a folder that this version writes into; raises OSError."""
    with atomic_file(folder / FORMAT_FILE, flushed=True) as draft:
        draft.write_text(json.dumps({"format": FORMAT}) + "\n", encoding="utf-8")


def check_format(folder: Path) -> int | None:
    """Return the format that a folder states, if it does; raises BadInput for a newer one."""
    remedy = f'expected a line like {{"format": {FORMAT}}}'
    found = read_stored(folder / FORMAT_FILE, lambda text: int(json.loads(text)["format"]), remedy)
    refuse_newer(folder, found or 0)
    return found


def refuse_newer(place: Path, found: int, *, newest: int = FORMAT) -> None:
    """Raise BadInput if a later version of Hearsay wrote a file or a folder."""
    if found > newest:
        raise BadInput(f"{place}: has format {found}, and this hearsay reads up to {newest}; upgrade hearsay")
