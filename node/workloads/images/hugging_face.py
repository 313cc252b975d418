"""Image sets as Hugging Face keeps them: tables of encoded images and labels, in Parquet or Arrow files."""

import io
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

import numpy as np
import numpy.typing as npt

from protocol.errors import BadInput
from protocol.host.extras import needs
from protocol.host.storage.decompression import check_size
from protocol.host.storage.files import list_folder

SUFFIXES = (".parquet", ".arrow")
_OWNER = re.compile(r"^(datasets--(.+--)?|.+___)")
"""What the caches put in front of the name of a set."""


def find_splits(name: str, folder: Path) -> dict[str, Path]:
    """Return the files of the splits `train` and `test` that were found.

    They lie below a folder that is named like the set: the given folder, or one up to two levels below. That
    is so for the caches of `huggingface_hub` and `datasets`, for `save_to_disk`, and for a download. A
    folder with exactly that name comes first.
    """
    places = [folder.resolve(), *sorted(folder.glob("*/")), *sorted(folder.glob("*/*/"))]
    files = [
        file
        for place in sorted(places, key=lambda place: _set_in(place.name) != _plain(name))
        if _plain(name) in _plain(place.name)
        for file in _files_below(place)
        if file.suffix in SUFFIXES and not file.name.startswith("cache-")
        if not any(_is_other_set(part, name) for part in file.relative_to(place.parent).parts)
    ]
    found = {}
    for split in ("train", "test"):
        named = re.compile(rf"(^|/|-){split}[-./]")  # train-00000-of-00001.parquet, train/data-….arrow
        if file := next((file for file in files if named.search(f"{file.parent.name}/{file.name}")), None):
            found[split] = file
    return found


def _files_below(folder: Path) -> Iterator[Path]:
    """Yield the files below a folder in their order; raises BadInput for a folder that cannot be read."""
    for path in list_folder(folder):
        yield from _files_below(path) if path.is_dir(follow_symlinks=False) else [path]


def read_images(file: Path) -> tuple[npt.NDArray[np.uint8], npt.NDArray[np.uint8]]:
    """Return pixels, shape (n, channels, height, width), and labels, shape (n,), in the order of the file.

    Raises BadInput if a package is missing, ValueError or OSError for a file without images and labels.
    """
    try:
        import pyarrow as pa  # optional packages, which only these files need
        from PIL import Image

        from node.host.parquet import read_parquet
    except ImportError as error:
        raise BadInput(f"{file}: {needs(str(error.name), 'parquet')}") from error
    if file.suffix == ".parquet":
        table = read_parquet(file.read_bytes(), file)
    else:
        with pa.memory_map(str(file)) as source:
            stream = pa.ipc.open_stream(source)
            table = pa.Table.from_batches(_within_limit(stream, file), stream.schema)
    images = [field.name for field in table.schema if pa.types.is_struct(field.type)]
    labels = [field.name for field in table.schema if pa.types.is_integer(field.type)]
    if len(images) != 1 or len(labels) != 1:
        raise ValueError(f"its columns are {', '.join(table.column_names)}, not one of images and one label")
    encoded = [image["bytes"] for image in table[images[0]].to_pylist()]
    decoded = (np.asarray(Image.open(io.BytesIO(image)), np.uint8) for image in encoded)
    pixels = np.stack(list(_within_limit(decoded, file)))
    planes = pixels[:, np.newaxis] if pixels.ndim == 3 else pixels.transpose(0, 3, 1, 2)
    return planes, table[labels[0]].to_numpy().astype(np.uint8)


def _within_limit(arrays: Iterable[npt.NDArray[np.uint8]], file: Path) -> Iterator[npt.NDArray[np.uint8]]:
    num_bytes, packed_bytes = 0, file.stat().st_size
    for array in arrays:
        check_size(num_bytes := num_bytes + array.nbytes, packed_bytes, file)
        yield array


def _is_other_set(entry: str, name: str) -> bool:
    """Say whether a folder or file is named after another set: cifar100, cifar10.1, owner___cifar10-lt."""
    if _OWNER.match(entry):
        return _set_in(entry) != _plain(name)
    return re.search("[-_]?".join(_plain(name)) + r"\.?\d", entry.lower()) is not None


def _set_in(folder_name: str) -> str:
    return _plain(_OWNER.sub("", folder_name))


def _plain(name: str) -> str:
    return name.lower().replace("-", "").replace("_", "")
