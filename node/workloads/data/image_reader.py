"""Reads data sets whose samples are image files or PIL images, and inspects what decoding makes of them."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import replace
from typing import Literal, TypeAlias

import numpy as np

from node.learning.global_state.seeded import seeded
from node.workloads.data.collate import Item, split_item
from node.workloads.data.items import NUM_PROBES, ItemReader, probed_rows
from node.workloads.data.reader import Found, Reader, Scan, fingerprint
from node.workloads.images.decoding import BYTES, ImageSource, Loss, Planes, Resize, count_pixels, decode
from node.workloads.images.high_depth import has_high_depth
from protocol.data.labels import LabelKind
from protocol.data.pixels import PixelCounts, PixelEncoding, PixelRange, add_pixel_counts, agree_on_pixels
from protocol.errors import BadInput, PrivateInput
from protocol.experiment.sections.learning import Data
from protocol.partition import Indices

ImageUse: TypeAlias = Literal["built-in", "pretrained", "own"]
"""The kind of model that gets the images."""

_NUMBER_MODES = frozenset(("1", "I"))
GREY_MODES = _NUMBER_MODES | {"L", "LA", "grey palette"}
WARNINGS: Mapping[Loss, str] = {
    "blank": "are almost blank after decoding; if the files are not blank, set data.image_range or "
    "data.image_background",
    "hidden": "have shapes in the same colour as the background that replaces transparent pixels; set "
    "data.image_background",
    "clipped": "have pixels outside the range that maps to [0, 1], which are clipped; set data.image_range",
    "not finite": "have pixels that are not finite; NaN becomes black",
    "part": "have further frames or channels; only the first frame and three channels are used",
    "other depth": "have a different bit depth from the run's, and are scaled differently; convert them",
}


class Inspection:
    """Decodes images, and warns of those that have lost their content."""

    def __init__(self, encoding: PixelEncoding | None, *, resize: Resize, grey: bool) -> None:
        self._encoding, self._resize, self._grey = encoding, resize, grey
        self._losses: dict[int, set[Loss]] = {}
        self._names: dict[int, str] = {}
        self._hashes: set[str] = set()

    def decode(self, row: int, image: ImageSource) -> Planes:
        """Return the decoded image; the first NUM_PROBES different rows are inspected."""
        if row in self._losses or len(self._losses) >= NUM_PROBES:
            return decode(image, self._encoding, resize=self._resize, grey=self._grey)
        losses = set[Loss]()
        planes = decode(image, self._encoding, resize=self._resize, grey=self._grey, losses=losses)
        self._losses[row], self._names[row] = losses, "/".join(getattr(image, "parts", ())[-2:])
        self._hashes.add(fingerprint(planes))
        return planes

    def warnings(self, where: str) -> Iterator[str]:
        """Yield a line for each kind of loss."""
        num, counts = len(self._losses), Counter(loss for found in self._losses.values() for loss in found)
        for loss in filter(counts.get, WARNINGS):
            row = min(row for row, found in self._losses.items() if loss in found)
            example = self._names[row] or f"sample {row}"
            yield f"{where}: {counts[loss]} of {num} inspected images, such as {example}, {WARNINGS[loss]}"
        if num > 1 and len(self._hashes) == 1 and not counts["blank"]:
            yield f"{where}: all {num} inspected images have the same pixels after decoding; check the files"


class ImageReader(ItemReader):
    """Items of one image and its label."""

    def __init__(
        self,
        items: Item,
        where: str,
        *,
        resize: Resize = None,
        grey: bool = False,
        content: str = "",
        is_own: bool = False,
    ) -> None:
        """resize, grey: as of `decode`. content: a hash of all files, if the images are files.

        is_own: whether only this device has the files.
        """
        super().__init__(items, where, content=content)
        self._is_own = is_own
        self._resize, self._grey = resize, grey
        self._encoding: PixelEncoding | None = None
        self._inspection: Inspection | None = None

    def decoded(self, encoding: PixelEncoding | None) -> "ImageReader":
        """Return the reader that decodes pixels in this way."""
        reader = copy(self)
        reader._encoding = encoding
        return reader

    def count_pixels(self) -> PixelCounts:
        """Return the counts of all images; of a user's data set only of a few, if these are plain."""
        with seeded(0):
            if not self._content and add_pixel_counts(self._counts(probed_rows(len(self)))) == BYTES:
                return BYTES
            return add_pixel_counts(self._counts(range(len(self))))

    def probed_ranges(self) -> list[PixelRange]:
        """Return the lowest and highest pixel value of each image in an evenly spaced sample."""
        with seeded(0):
            return [one for counts in self._counts(probed_rows(len(self))) for one in counts.ranges]

    def scan(self, rows: Indices, wanted: LabelKind) -> Scan:
        """Also inspect images from all over these rows."""
        scan = super().scan(rows, wanted) if len(rows) > NUM_PROBES and not self._content else None
        self._inspection = inspection = Inspection(self._encoding, resize=self._resize, grey=self._grey)
        try:
            if scan is None:  # it reads just these images
                scan = super().scan(rows, wanted)
            else:
                with seeded(0):
                    for row in rows[probed_rows(len(rows))].tolist():
                        self._item(row)
        finally:
            self._inspection = None
        return replace(scan, warnings=(*scan.warnings, *inspection.warnings(self._where)))

    def _counts(self, rows: Iterable[int]) -> Iterator[PixelCounts]:
        for row in rows:
            with suppress(BadInput):  # it is reported if the run uses the image
                yield count_pixels(self._pair(row)[0])

    def _pair(self, row: int) -> tuple[Item, Item]:
        return split_item(super()._item(row), f"{self._where}: an item is")

    def _item(self, row: int) -> Item:
        image, label = self._pair(row)
        try:
            if self._inspection is not None:
                return self._inspection.decode(row, image), label
            return decode(image, self._encoding, resize=self._resize, grey=self._grey), label
        except (BadInput, OSError) as error:
            message = f"{self._where}: sample {row} cannot be read: {error}"
            raise unreadable_image(message, self._where, is_own=self._is_own) from error


def unreadable_image(message: str, where: str, *, is_own: bool) -> BadInput:
    """Return an error. The path of a device's own image names its class and often a person, so it stays."""
    shared = f"{where}: an image cannot be read; the device's own output names it"
    return PrivateInput(message, shared) if is_own else BadInput(message)


def is_pil_image(sample: Item) -> bool:
    """Say whether a sample is a PIL image, without importing Pillow."""
    return hasattr(sample, "getbands")


def image_modes(items: Item, where: str, *, of_all: bool) -> set[str]:
    """Return the modes of all or some images, with I for any of high depth; none for other samples."""
    modes = set[str]()
    with seeded(0):
        for row in range(len(items)) if of_all else probed_rows(len(items)):
            try:
                image, _ = split_item(items[row], where)
            except Exception:  # noqa: BLE001  # of a user's code; the scan reports it if the run uses the row
                if not modes:
                    break
                continue
            if not is_pil_image(image):
                return set()
            modes.add(_mode(image))
    return modes


def is_passed_on(modes: set[str], use: ImageUse) -> bool:
    """Say whether a model gets the values of PIL images as they are, which loses nothing of them."""
    has_four_channels = modes in ({"RGBA"}, {"CMYK"}) and use != "pretrained"
    return has_four_channels or (use == "own" and len(modes) == 1 and modes <= _NUMBER_MODES)


def _mode(image: Item) -> str:
    if image.mode[0] in "IF":
        return "I"
    if image.mode == "P" and not np.ptp(np.asarray(image.convert("RGBA"))[..., :3], axis=2).any():
        return "grey palette"
    return f"{image.mode};16" if has_high_depth(image) else str(image.mode)


def decoded(reader: Reader, encoding: PixelEncoding | None) -> Reader:
    """Return a reader that decodes pixels in this way, if it reads images."""
    return reader.decoded(encoding) if isinstance(reader, ImageReader) else reader


def with_pixel_encoding(found: Found, data: Data, *, is_private: bool) -> tuple[Found, PixelCounts | None]:
    """Return a data set that decodes its images by their own counts, and these counts; None without images.

    A private run counts nothing: one image could then change the pixels of all others.
    """
    if not found.has_images:
        return found, None
    readers: Sequence[Reader | None] = (found.samples, found.test)
    each = (
        one.count_pixels() if isinstance(one, ImageReader) else BYTES for one in readers if one is not None
    )
    counts = PixelCounts() if is_private else add_pixel_counts(each)
    encoding, _, _ = agree_on_pixels([counts], data)
    test = None if found.test is None else decoded(found.test, encoding)
    return replace(found, samples=decoded(found.samples, encoding), test=test), counts
