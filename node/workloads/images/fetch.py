"""Downloads an image set, once for all devices of a machine."""

from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pooch
import requests

from node.workloads.images.catalogue import ImageSet
from node.workloads.images.files import data_folder, find, missing
from node.workloads.images.store import cached_parts, find_all, unpack
from protocol.errors import BadInput, RunError
from protocol.host.downloading import wait_for_download
from protocol.host.notes import say
from protocol.host.storage.files import atomic_file, holding_lock

DOWNLOAD_TIMEOUT_WALL_S = 30.0
"""Timeout of a download: the longest time without data from the server [s]."""
_CHUNK_BYTES = 2**16


def fetch(image_set: ImageSet) -> str:
    """Download and unpack an image set unless this machine has it; return what was found, and where.

    Raises BadInput for invalid files, RunError if a download fails.
    """
    folder = data_folder()
    if missing(image_set, find(image_set, folder)):
        say(f"{image_set.name} is not in {folder}: downloading it")
        download(image_set, folder, base_url=image_set.url)
    files = find_all(image_set)
    found = cached_parts(image_set, files) or unpack(image_set, files).found
    return f"{image_set.name}: {found}, from {folder}"


def download(image_set: ImageSet, folder: Path, *, base_url: str) -> None:
    """Download the missing files into the set's own folder; each file is complete and checked, or absent.

    Raises BadInput for a wrong checksum or a folder that cannot be written, RunError if the server does not
    deliver.
    """
    own = folder / image_set.folder
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with ExitStack() as stack:  # one process at a time downloads into the folder
            wait_for_download(lambda: stack.enter_context(holding_lock(folder)))
            own.mkdir(exist_ok=True)
            try:
                for name in wanted(image_set, folder):
                    download_file(base_url + name, own / name, md5=image_set.downloads[name])
            finally:
                if not any(own.iterdir()):
                    own.rmdir()
    except requests.RequestException as error:
        raise RunError(
            f"data.kind = {image_set.name}: not in {folder}, and {base_url} did not serve it "
            f"({type(error).__name__}); `hearsay docs data` lists the files to put there"
        ) from error
    except OSError as error:
        raise BadInput(f"{own}: cannot be written ({error.strerror or error}); set HEARSAY_DATA") from error


@dataclass
class Progress:
    """Progress display for pooch, which sets `total`: a line on stderr for every tenth of a download."""

    name: str
    total: int = 0
    done: int = 0

    def update(self, num_bytes: int) -> None:
        """Count received bytes."""
        before, self.done = self.done, min(self.done + num_bytes, self.total)
        if self.total and (tenths := 10 * self.done // self.total) > 10 * before // self.total:
            say(f"{self.name}: {10 * tenths} % of {self.total / 1e6:.3g} MB")

    def reset(self) -> None:
        """Do nothing: at the end pooch counts the whole file once more, which `update` ignores."""

    close = reset


def download_file(url: str, file: Path, *, md5: str) -> None:
    """Download into a temporary file, which replaces the final one once its checksum is right."""
    get = pooch.HTTPDownloader(
        progressbar=Progress(file.name), chunk_size=_CHUNK_BYTES, timeout=DOWNLOAD_TIMEOUT_WALL_S
    )
    with atomic_file(file) as draft:
        wait_for_download(lambda: get(url, str(draft), None))
        if pooch.file_hash(str(draft), "md5") != md5:
            raise BadInput(f"{url}: wrong checksum, not MD5 {md5}; nothing was kept")


def wanted(image_set: ImageSet, folder: Path) -> list[str]:
    """Return the names of the files to download: the archive, or the file of each missing part."""
    absent = missing(image_set, find(image_set, folder))
    return [
        name
        for name in image_set.downloads
        if absent and (name == image_set.archive or name.removesuffix(".gz") in absent)
    ]
