"""Reads images with more than 8 bits per value. Pillow keeps only the upper byte of those in colour."""

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import numpy.typing as npt

from protocol.data.pixels import Depth
from protocol.host.storage.decompression import check_size

if TYPE_CHECKING:
    from PIL.Image import Image

ORIENTATION, _BITS_PER_SAMPLE, _SAMPLE_FORMAT = 274, 258, 339
"""Tags of TIFF and EXIF."""
_UPRIGHT = {2: (0, 1), 3: (2, 0), 4: (2, 1), 5: (3, 1), 6: (3, 0), 7: (1, 1), 8: (1, 0)}
"""Orientation -> quarter turns to the left, and whether the result is then mirrored."""


@dataclass(frozen=True, eq=False)
class Raster:
    """The values of an image as its file has them."""

    values: npt.NDArray[Any]
    """Shape (height, width, 1 or 3)."""
    alpha: npt.NDArray[np.float32] | None = None
    """Opacity in [0, 1], shape (height, width, 1)."""
    is_part: bool = False
    """Whether the file has further frames or channels."""

    @property
    def depth(self) -> Depth:
        """The type of the values."""
        dtype = self.values.dtype
        return "float" if dtype.kind == "f" else "8-bit" if dtype == np.uint8 else "integer"

    @classmethod
    def of(cls, array: npt.NDArray[Any], orientation: int = 1) -> "Raster":
        """Take grey or RGB values with channels last; a second or fourth channel is the opacity."""
        turns, mirrors = _UPRIGHT.get(orientation, (0, 0))
        array = np.rot90(np.atleast_3d(array), turns)[:, :: -1 if mirrors else 1]
        if array.shape[2] in (1, 3):
            return cls(array)
        opaque = 1 if array.dtype.kind == "f" else np.iinfo(array.dtype).max
        return cls(array[..., :-1], np.nan_to_num(array[..., -1:] / opaque).clip(0, 1).astype(np.float32))


def has_high_depth(image: "Image") -> bool:
    """Say whether an image has values other than bytes, or its file, if Pillow has not read that yet."""
    return image.mode[0] in "IF" or _unread_file(image) is not None


def read_high_depth(image: "Image") -> Raster:
    """Return the upright values of an image of which `has_high_depth` holds."""
    if (file := _unread_file(image)) is None:
        return Raster.of(np.asarray(image), image.getexif().get(ORIENTATION, 1))
    if image.format == "TIFF":
        return read_tiff(file)
    from imagecodecs import png_decode
    from PIL import Image

    exif = Image.Exif()  # `getexif` would make Pillow read the file
    exif.load(image.info.get("exif", b""))
    return Raster.of(png_decode(file.read_bytes()), exif.get(ORIENTATION, 1))


def read_tiff(file: Path) -> Raster:
    """Return the upright values of the first page of a TIFF file; raises ValueError or RuntimeError."""
    from tifffile import EXTRASAMPLE, PHOTOMETRIC, TiffFile

    with TiffFile(file) as tiff:
        if not tiff.pages:
            raise ValueError("it has no page")
        page, has_pages = tiff.pages.first, len(tiff.pages) > 1
        check_size(page.nbytes, file.stat().st_size, file)
        # The axes are: planar channels, depth, height, width, interleaved channels.
        planes = np.moveaxis(page.asarray().reshape(page.shaped)[:, 0], 0, -1)
        array, orientation = planes.reshape(*planes.shape[:2], -1), page.tags.valueof(ORIENTATION, 1)
    kinds = (PHOTOMETRIC.MINISBLACK, PHOTOMETRIC.MINISWHITE, PHOTOMETRIC.RGB, PHOTOMETRIC.PALETTE)
    if page.photometric not in kinds or array.dtype.kind not in "iuf":
        raise ValueError("its pixels are neither grey nor RGB numbers")
    extra = page.extrasamples[-1] if page.extrasamples else EXTRASAMPLE.UNSPECIFIED
    values, alpha = (array, array[..., :0]) if extra == EXTRASAMPLE.UNSPECIFIED else np.dsplit(array, [-1])
    is_part = has_pages or page.imagedepth > 1 or values.shape[2] > 3
    if page.photometric == PHOTOMETRIC.PALETTE and page.colormap is not None:
        values = page.colormap.T[values[..., 0]]
    elif page.photometric == PHOTOMETRIC.MINISWHITE:
        values = (
            (1 if values.dtype.kind == "f" else 2**page.bitspersample - 1) - values.astype(float)
        ).astype(values.dtype)
    if values.shape[2] == 2:  # two measurements, such as two stains
        values = np.dstack((values, values[..., :1]))
    raster = Raster.of(np.dstack((values[..., :3], alpha)), orientation)
    values = raster.values
    if extra == EXTRASAMPLE.ASSOCALPHA and raster.alpha is not None:  # values are multiplied by the opacity
        straight = values / np.where(raster.alpha > 0, raster.alpha, 1).astype(float)
        is_float = values.dtype.kind == "f"
        values = straight if is_float else straight.round().clip(max=np.iinfo(values.dtype).max)
    return Raster(values.astype(raster.values.dtype, copy=False), raster.alpha, is_part)


def _unread_file(image: "Image") -> Path | None:
    """Return the PNG or TIFF file of an image that was only opened, if its values are not unsigned bytes."""
    tiles, name = getattr(image, "tile", None), getattr(image, "filename", "")
    if not (tiles and name) or image.tell():
        return None
    if image.format == "TIFF":
        tags = image.tag_v2  # type: ignore[attr-defined]
        is_deep = np.max(tags.get(_BITS_PER_SAMPLE, 1)) > 8 or np.max(tags.get(_SAMPLE_FORMAT, 1)) > 1
    else:
        is_deep = image.format == "PNG" and ";16" in str(tiles[0][3])
    return Path(name) if is_deep else None
