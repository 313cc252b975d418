"""The files of an image set: where they are searched for, how they are read, and which are refused."""

import gzip
import lzma
import tarfile
import zlib
from collections.abc import Callable, Mapping
from dataclasses import replace
from hashlib import file_digest, md5
from io import BufferedIOBase
from pathlib import Path

from node.workloads.images import hugging_face
from node.workloads.images.catalogue import ImageSet, Part
from node.workloads.images.cifar import pickle_to_records, write_records
from node.workloads.images.idx import write_idx
from protocol.errors import BadInput
from protocol.host.storage.cache import cache_folder, folder_named_by
from protocol.host.storage.files import is_file

_UNPACKERS: dict[str, Callable[[Path], BufferedIOBase]] = {".gz": gzip.open, ".xz": lzma.open}
_UNREADABLE = (OSError, ValueError, EOFError, zlib.error, lzma.LZMAError, tarfile.TarError)


def data_folder() -> Path:
    """Return the folder of image sets and their downloads: $HEARSAY_DATA, else the cache.

    Raises BadInput if $HEARSAY_DATA does not exist, so that a mistyped name is not filled with downloads.
    """
    given = folder_named_by("HEARSAY_DATA")
    if given and not given.is_dir():
        raise BadInput(f"HEARSAY_DATA = {given}: there is no such folder; correct the name, or create it")
    return given or cache_folder()


def find(image_set: ImageSet, folder: Path) -> dict[str, Path]:
    """Return the file of each part that was found; a file may have several parts.

    Files may lie in the folder itself, in the set's own folder, or where torchvision or Hugging Face keep
    them; unpacked files also in the archive's folder. Raises BadInput if one of these folders cannot be read.
    """
    places = [folder / image_set.folder, folder]
    try:
        if image_set.archive:
            for place in places:
                if is_file(place / image_set.archive):
                    return {part.name: place / image_set.archive for part in image_set.parts}
            places += [place / image_set.archive_folder for place in places]
        places += [folder / name for name in image_set.torchvision_folders]
        files = {}
        for part in image_set.parts:
            there = [place / (part.name + suffix) for place in places for suffix in ("", *_UNPACKERS)]
            if part.pickle_md5:
                there += [folder / image_set.pickle_folder / part.pickle, folder / part.pickle]
            if file := next((file for file in there if is_file(file)), None):
                files[part.name] = file
        if missing(image_set, files) and (splits := hugging_face.find_splits(image_set.name, folder)):
            by_split = {"train": image_set.train, "test": image_set.test}
            return {part.name: file for split, file in splits.items() for part in by_split[split]}
        return files
    except OSError as error:
        raise BadInput(f"{error.filename}: cannot be read ({error.strerror})") from error


def missing(image_set: ImageSet, files: Mapping[str, Path]) -> list[str]:
    """Return the missing parts that are required; of training parts with records, any one is enough."""
    absent = [part.name for part in image_set.parts if part.name not in files]
    if image_set.layout == "records" and any(part.name in files for part in image_set.train):
        return [name for name in absent if name not in {part.name for part in image_set.train}]
    return absent


def read(image_set: ImageSet, files: Mapping[str, Path]) -> dict[str, bytes]:
    """Return the contents of each part, checked by size and MD5.

    Raises BadInput that names the file if a check fails.
    """
    contents: dict[str, bytes] = {}
    for file in dict.fromkeys(files.values()):
        parts = [part for part in image_set.parts if files.get(part.name) == file]
        try:
            if file.name == image_set.archive:
                found = _read_archive(image_set, file)
            elif file.suffix in hugging_face.SUFFIXES:
                found = _read_split(image_set, parts, file)
                if image_set.layout == "records":  # in another order
                    parts = [replace(part, md5=None) for part in parts]
            elif parts[0].pickle_md5 and file.name == parts[0].pickle:
                found = {parts[0].name: _read_pickle(parts[0], file)}
                parts = [replace(parts[0], md5=None)]
            else:
                found = {parts[0].name: _read_file(parts[0], file)}
        except _UNREADABLE as error:
            reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
            raise BadInput(f"{file}: cannot be read ({reason}); download it again") from error
        for part in parts:
            _check(part, found[part.name], file)
        contents |= found
    return contents


def _read_file(part: Part, file: Path) -> bytes:
    """Read a file, decompressed by its suffix, up to one byte more than expected: enough to detect excess."""
    with _UNPACKERS[file.suffix](file) if file.suffix in _UNPACKERS else file.open("rb") as unpacked:
        return unpacked.read(part.num_bytes + 1)


def _read_pickle(part: Part, file: Path) -> bytes:
    """Return the records in a pickle with the published checksum."""
    data = file.read_bytes()
    _same_md5(file, md5(data, usedforsecurity=False).hexdigest(), part.pickle_md5 or "")
    return pickle_to_records(data)


def _read_split(image_set: ImageSet, parts: list[Part], file: Path) -> dict[str, bytes]:
    """Return the parts of a training or test set that is one file of Hugging Face."""
    pixels, labels = hugging_face.read_images(file)
    if image_set.layout == "idx":
        images, numbers = parts
        return {images.name: write_idx(pixels[:, 0]), numbers.name: write_idx(labels)}
    records, size = write_records(pixels, labels), parts[0].num_bytes
    pieces = [records[k * size : (k + 1) * size] for k in range(len(parts) - 1)]
    return dict(zip([part.name for part in parts], [*pieces, records[size * len(pieces) :]], strict=True))


def _read_archive(image_set: ImageSet, archive: Path) -> dict[str, bytes]:
    """Read the parts from the archive in one pass; writes nothing, and ignores all other members."""
    wanted = {f"{image_set.archive_folder}/{part.name}": part for part in image_set.parts}
    contents = {}
    with archive.open("rb") as packed:
        digest = file_digest(packed, lambda: md5(usedforsecurity=False))
    _same_md5(archive, digest.hexdigest(), image_set.downloads[image_set.archive])
    with tarfile.open(archive, "r:gz") as tar:
        for member in tar:
            part = wanted.get(member.name)
            if part is not None and (file := tar.extractfile(member)) is not None:
                contents[part.name] = file.read(part.num_bytes + 1)
    if absent := [part.name for part in image_set.parts if part.name not in contents]:
        raise BadInput(f"{archive}: does not contain {', '.join(absent)}; download it again")
    return contents


def _check(part: Part, contents: bytes, file: Path) -> None:
    size = len(contents)
    if size > part.num_bytes or (size < part.num_bytes and not part.may_be_prefix):
        more = "more than " if size > part.num_bytes else f"{size:,} bytes, not "
        raise BadInput(f"{file}: {more}the {part.num_bytes:,} bytes of {part.name}; download it again")
    if part.md5 is not None and size == part.num_bytes:
        _same_md5(file, md5(contents, usedforsecurity=False).hexdigest(), part.md5)


def _same_md5(file: Path, found: str, expected: str) -> None:
    if found != expected:
        raise BadInput(f"{file}: wrong checksum, MD5 {found} instead of {expected}; download it again")
