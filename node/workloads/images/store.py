"""The cache of unpacked image sets: one file per machine, mapped into memory by all devices."""
# See docs/decisions/data.md#built-in-image-sets

from collections.abc import Mapping
from hashlib import blake2b
from pathlib import Path

from safetensors import SafetensorError, safe_open
from safetensors.numpy import save_file

from node.workloads.images.arrays import Images, assemble
from node.workloads.images.catalogue import ImageSet
from node.workloads.images.files import data_folder, find, missing, read
from protocol.errors import BadInput
from protocol.host.notes import warn
from protocol.host.storage.cache import cache_folder
from protocol.host.storage.files import atomic_file

FORMAT = 1
"""Version of the cached arrays: raise it if the same files give other arrays, and old caches are ignored."""
_ARRAYS = ("train_x", "train_y", "test_x", "test_y")


def open_images(image_set: ImageSet) -> Images:
    """Map the arrays of an image set into memory; unpack its files first if needed. Raises BadInput.

    Downloads nothing.
    """
    files = find_all(image_set)
    try:
        with safe_open(_kept(image_set, files), framework="pt") as kept:  # torch maps, numpy would copy
            x = {name: kept.get_tensor(name).numpy() for name in _ARRAYS}
            return Images(**x, found=kept.metadata()["found"])
    except OSError, SafetensorError, KeyError:  # missing or damaged
        return unpack(image_set, files)


def unpack(image_set: ImageSet, files: Mapping[str, Path]) -> Images:
    """Check the files, convert them to arrays, and cache these for all devices; raises BadInput."""
    images = assemble(image_set, read(image_set, files))
    kept = _kept(image_set, files)
    try:
        _write(kept, images)
    except (OSError, SafetensorError) as error:  # the arrays can be used without a cache
        reason = getattr(error, "strerror", None) or error
        warn(f"{kept}: not written, so every device keeps its own copy ({reason})")
    return images


def find_all(image_set: ImageSet) -> dict[str, Path]:
    """Return the file of each part; raises BadInput if a required part is missing."""
    folder = data_folder()
    files = find(image_set, folder)
    if absent := missing(image_set, files):
        raise BadInput(
            f"data.kind = {image_set.name}: no {', '.join(absent)} in {folder}; "
            f"`python -P -m node --fetch FILE` downloads it, `hearsay docs data` lists the files to put there"
        )
    return files


def cached_parts(image_set: ImageSet, files: Mapping[str, Path]) -> str | None:
    """Return which parts the cache of these files contains; None if they have not been unpacked."""
    try:
        with safe_open(_kept(image_set, files), framework="np") as kept:
            found: str = kept.metadata()["found"]
    except OSError, SafetensorError, KeyError:
        return None
    return found


def _kept(image_set: ImageSet, files: Mapping[str, Path]) -> Path:
    """Return the path of the cached arrays; it depends on path, size and time of every source file."""
    sources = [
        (part, str(file), file.stat().st_size, file.stat().st_mtime_ns) for part, file in files.items()
    ]
    digest = blake2b(repr((FORMAT, sources)).encode(), digest_size=8).hexdigest()
    return cache_folder() / "unpacked" / f"{image_set.name}-{digest}.safetensors"


def _write(kept: Path, images: Images) -> None:
    """Write the complete file or nothing; raises OSError."""
    kept.parent.mkdir(parents=True, exist_ok=True)
    with atomic_file(kept) as draft:
        arrays = {name: getattr(images, name) for name in _ARRAYS}
        save_file(arrays, draft, metadata={"found": images.found})
