"""The files of a script's tokenizer or processor, as an entry in the metadata of its model's file.

There they reach every place that the model does, and no other.
"""

import re
import zlib
from base64 import b64decode, b64encode
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile, ZipInfo

from protocol.errors import BadInput
from protocol.host.notes import say, warn

PROCESSOR = "processor"
"""In the metadata of a file: a ZIP archive in Base64."""
MAX_PACKED_BYTES = 11 * 2**20
"""In Base64, it must fit into the 16 MiB that the coordinator accepts beside the tensors of a file."""
MAX_BYTES = 2**28
_DATA_FILE = re.compile(r"(\w+/)?\w[\w.-]*\.(json|jinja|txt|model|spm|codes|tiktoken|tokenizer)")
"""Code and weights are neither stored nor exported, since the file may come from another site."""


def pack_processor(processor: object) -> dict[str, str]:
    """Return the metadata for what `save_pretrained` writes; none for an object without that method."""
    if not callable(save := getattr(processor, "save_pretrained", None)):
        return {}
    packed = BytesIO()
    try:
        with TemporaryDirectory(prefix="hearsay-") as folder, ZipFile(packed, "w") as archive:
            save(folder)
            for file in sorted(Path(folder).rglob("*")):
                if _DATA_FILE.fullmatch(name := file.relative_to(folder).as_posix()):
                    archive.writestr(ZipInfo(name), file.read_bytes(), ZIP_DEFLATED)  # without a date
        if packed.tell() > MAX_PACKED_BYTES:
            raise ValueError(f"it has more than {MAX_PACKED_BYTES:,} bytes")
    except Exception as error:  # noqa: BLE001  # of a user's class; training does not depend on it
        say(f"the tokenizer cannot be saved: {error}")  # a warning leaves a site, and may not quote its data
        warn("the tokenizer is not stored with the model; copy it into the export yourself")
        return {}
    return {PROCESSOR: b64encode(packed.getvalue()).decode()}


def unpack_processor(text: str, folder: Path) -> None:
    """Add the files in such an entry to a folder, and replace none; raises BadInput or OSError."""
    try:
        with ZipFile(BytesIO(b64decode(text))) as archive:
            entries = archive.infolist()
            if sum(one.file_size for one in entries) > MAX_BYTES:
                raise ValueError("it is too large")
            if not all(_DATA_FILE.fullmatch(one.filename) for one in entries):
                raise ValueError("it has other files")
            archive.extractall(folder, [one for one in entries if not (folder / one.filename).exists()])
    except (ValueError, BadZipFile, zlib.error, EOFError, RuntimeError) as error:
        raise BadInput(f"its tokenizer is damaged ({error})") from error
