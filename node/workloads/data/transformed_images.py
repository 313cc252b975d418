"""Passes new images through the `transform` of a user's test set, as data sets of torchvision have it."""

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from torch.utils.data import Subset

from node.learning.global_state.seeded import seeded
from node.workloads.data.collate import Item
from node.workloads.data.image_reader import is_pil_image
from node.workloads.data.items import probed_rows
from node.workloads.data.kinds.custom import as_items
from node.workloads.data.kinds.image_folder import SUFFIXES, files_below
from protocol.components.loader import locate_error
from protocol.dataset import Dataset
from protocol.errors import BadInput


def images_in(rows: Item) -> tuple[Item | None, tuple[str, ...]]:
    """Return rows as a sequence if they are image files or PIL images, else None; and the files of a path."""
    if isinstance(rows, str | os.PathLike):
        found = files_below(Path(rows)) if os.path.isdir(rows) else [rows]  # noqa: PTH112  # may be a text
        files = list(filter(_is_image_file, found))
        return files or None, tuple(map(str, files))
    if is_pil_image(rows):
        return [rows], ()
    with suppress(BadInput):  # the reader of the rows explains it
        items = [None] if isinstance(rows, Mapping) else as_items(rows, "rows")
        if _is_image_file(first := items[0]) or is_pil_image(_image_of(first)):
            return items, ()
    return None, ()


def _is_image_file(one: Item) -> bool:
    return isinstance(one, str | os.PathLike) and Path(one).suffix.lower() in SUFFIXES


def _image_of(item: Item) -> Item:
    """Return the image of a data set's item, which is an image or a tuple that begins with one."""
    if isinstance(item, Mapping):
        return next(filter(is_pil_image, item.values()), item)
    return item[0] if isinstance(item, tuple | list) and len(item) == 2 else item


@dataclass(frozen=True)
class ImageTransform:
    """What a test set does to an image file or a PIL image."""

    transform: Callable[[Item], Item]
    loader: Callable[[str], Item] | None
    """Opens a file, as in an `ImageFolder`."""
    mode: str | None
    """The mode to which images are converted first, if all test images have it."""
    size: tuple[int, int] | None
    """The size to which images are fitted first."""

    @classmethod
    def of(cls, dataset: Dataset, *, fits: bool) -> Self | None:
        """Return the transform of the test set, or None if it has none.

        Args:
            dataset: What the user's data function returns.
            fits: Whether new images get the size of the test images, if these have only one.

        Raises:
            BadInput: The samples are not what the transform makes of a PIL image.
        """
        test = dataset.x if dataset.test_x is None else dataset.test_x
        while type(test) is Subset:
            test = test.dataset
        if not callable(getattr(test, "transform", None)) or hasattr(test, "iloc"):  # a method of pandas
            return None
        # Without its transform, the data set shows what the transform gets, and whether it does more itself.
        try:
            plain = copy(test)
            plain.transform = lambda image: image
            with seeded(0):
                images = [_image_of(plain[row]) for row in probed_rows(len(plain))[::8]]
        except Exception as error:  # of a user's code
            raise BadInput(f"the test set fails without its transform: {locate_error(error)}") from error
        if not all(map(is_pil_image, images)):
            raise BadInput("the test set gives no PIL images without its transform")
        modes, sizes = {one.mode for one in images}, {one.size for one in images}
        mode = modes.pop() if modes in ({"L"}, {"RGB"}) else None
        size = sizes.pop() if fits and len(sizes) == 1 else None
        return cls(test.transform, getattr(test, "loader", None), mode, size)

    def __call__(self, image: Item) -> Item:
        """Return the sample for an image file or a PIL image."""
        from PIL import Image, ImageOps

        if _is_image_file(image):
            image = (self.loader or Image.open)(os.fspath(image))
        if self.mode:
            image = image.convert(self.mode)
        return self.transform(ImageOps.fit(image, self.size) if self.size else image)


@dataclass(frozen=True)
class TransformedImages:
    """A data set of new images, each of which is transformed when it is read."""

    images: Item
    transform: ImageTransform
    with_labels: bool
    """Whether items are pairs, as a `collate` function takes them. An image without a label gets 0."""

    def __len__(self) -> int:
        return len(self.images)

    def __getitem__(self, row: int) -> Item:
        item = self.images[row]
        try:
            with seeded(0):  # the transform may be random
                sample = self.transform(_image_of(item))
        except Exception as error:  # of a user's code, or of a library that it calls
            name = item if _is_image_file(item) else f"rows: image {row}"
            raise BadInput(f"{name}: cannot be read and transformed: {locate_error(error)}") from error
        if not self.with_labels:
            return sample
        return sample, item[1] if isinstance(item, tuple | list) else 0
