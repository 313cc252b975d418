"""The format of run folders, sweep folders and checkpoints, which is counted apart from that of the wire.

1  has other names for settings and results (format1.py).
2  is read as it is: later fields have defaults, and later files may be absent.
3  is the first one that states its number. It is read as it is, and its runs keep their decoding of data.
4  has further fields, which a reader of format 3 would take for damage.
5  likewise, among them the sources of each round. The reach of earlier runs is unknown.
6  likewise. The state of a peer keeps the tensors that a new peer lacks beside its text.
7  has further fields in checkpoints and run folders, which a reader of format 6 would ignore or refuse.
8  is that of release 0.8. The number tells its results from those of 0.7, which are kept as written.
9  has further fields in logs and summaries, which a reader of format 8 would ignore or refuse.
10 is that of release 0.10. The number tells its results from those of 0.9, which are kept as written.
"""

import json
from pathlib import Path

from protocol.errors import BadInput
from protocol.host.storage.files import atomic_file, read_stored

FORMAT = 10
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
