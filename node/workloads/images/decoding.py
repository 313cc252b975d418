"""Decodes image files and PIL images of any depth or transparency to floats in [0, 1], channels first."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Literal, TypeAlias

import numpy as np
import numpy.typing as npt

from node.workloads.images.high_depth import Raster, has_high_depth, read_high_depth, read_tiff
from protocol.data.pixels import (
    BACKGROUNDS,
    BLANK,
    NOMINAL_MAX,
    PixelCounts,
    PixelEncoding,
    PixelRange,
    usual_range,
)
from protocol.errors import BadInput

if TYPE_CHECKING:
    from PIL.Image import Image

ImageSource: TypeAlias = "Path | Image | Raster"
Resize: TypeAlias = "int | Callable[[Image], npt.NDArray[np.uint8]] | None"
"""The side of the centre square, or a function that resizes RGB images; None keeps an image as it is."""
Planes: TypeAlias = npt.NDArray[np.float32]
Loss: TypeAlias = Literal["blank", "clipped", "hidden", "not finite", "part", "other depth"]
"""A way in which decoding may have lost the content of an image."""

BYTES = PixelCounts(ranges=(PixelRange(depth="8-bit", low=0, high=255),))
"""The counts of an opaque image with 8 bits."""
_SAME_COLOUR = 1 / 8
_NEARLY_OPAQUE = 0.95
"""Mean opacity from which a picture has its content in its colours, as one with rounded corners does."""
_MAX_HIDDEN_OUTLINE = 1 / 4
"""Share of the outline of an image's shapes that may have the colour of the background."""
_OUTLIERS = 0.002
"""Share of the values at each end, such as hot pixels, that give no contrast to an image of high depth."""


def decode(
    source: ImageSource,
    encoding: PixelEncoding | None,
    *,
    resize: Resize = None,
    grey: bool = False,
    losses: set[Loss] | None = None,
) -> Planes:
    """Return an image with 3 channels, or with 1 if grey; raises BadInput.

    encoding: None for runs of release 0.3, which rounded the nominal range to 8 bits. An image that
    is resized is also turned upright. losses: gets what an inspection of the image finds.
    """
    used = encoding or PixelEncoding()
    with _opened(source, exactly=encoding is not None) as image:
        if isinstance(image, Raster) or used.range_of("8-bit") != (0, 255):
            planes = _from_raster(_as_raster(image, upright=resize is not None), used, resize, grey)
        else:
            planes = _from_bytes(image, used.background, resize, grey)
        if losses is not None:
            losses.update(_inspect(image, planes, used))
    return planes


def count_pixels(source: ImageSource) -> PixelCounts:
    """Return the range and transparency of an image; raises BadInput.

    Of an opaque file with 8 bits only the header is read.
    """
    with _opened(source) as image:
        if not (isinstance(image, Raster) or image.has_transparency_data):
            return BYTES
        raster = _as_raster(image)
    values = _visible_values(raster)
    ranges = BYTES.ranges if raster.depth == "8-bit" else ()
    if values.size and not ranges:
        ranges = (PixelRange(depth=raster.depth, low=values.min(), high=values.max()),)
    if raster.alpha is None or raster.alpha.min() == 1:
        return PixelCounts(ranges=ranges)
    # The common range is not known yet.
    own = PixelEncoding(ranges=tuple(usual_range(one.model_copy(update={"low": 0})) for one in ranges))
    hidden = [_is_hidden(raster, own.model_copy(update={"background": one})) for one in BACKGROUNDS]
    return PixelCounts.model_validate({"ranges": ranges, "num_transparent": 1, "num_hidden": hidden})


@contextmanager
def _opened(source: ImageSource, *, exactly: bool = True) -> "Iterator[Image | Raster]":
    """Yield an image, as a raster if it has a high depth and is to be read exactly."""
    from PIL import Image, UnidentifiedImageError

    if not isinstance(source, Path):
        is_deep = exactly and not isinstance(source, Raster) and has_high_depth(source)
        yield read_high_depth(source) if is_deep else source  # type: ignore[arg-type]
        return
    try:
        try:
            file = Image.open(source)
        except UnidentifiedImageError:
            if source.suffix.lower() not in (".tif", ".tiff"):
                raise
            yield read_tiff(source)  # Pillow knows no floats in colour, for one
            return
        with file, _opened(file, exactly=exactly) as image:
            yield image
    except (OSError, ValueError, SyntaxError, RuntimeError, Image.DecompressionBombError) as error:
        raise BadInput(f"{source}: is not a readable image ({error}); replace or remove it") from error


def _from_bytes(image: "Image", background: int, resize: Resize, grey: bool) -> Planes:
    from PIL import Image, ImageOps

    if resize:
        image = ImageOps.exif_transpose(image)
    if image.mode[0] in "IF":  # only without an encoding
        scale = 255 if image.mode == "F" else 1 / 257
        image = Image.fromarray((np.asarray(image) * scale).round().clip(0, 255).astype(np.uint8))
    if image.has_transparency_data:
        image = Image.alpha_composite(Image.new("RGBA", image.size, (background,) * 3), image.convert("RGBA"))
    if callable(resize):
        image = Image.fromarray(resize(image.convert("RGB")))
    elif resize:
        image = ImageOps.fit(image.convert("RGB"), (resize, resize))
    pixels = np.atleast_3d(np.asarray(image.convert("L" if grey else "RGB")))
    planes = pixels.transpose(2, 0, 1).astype(np.float32, order="C")
    planes /= 255
    return planes


def _from_raster(raster: Raster, encoding: PixelEncoding, resize: Resize, grey: bool) -> Planes:
    from PIL import Image, ImageOps

    values = np.nan_to_num(_scaled(raster, raster.values, encoding)).clip(0, 1)
    if raster.alpha is not None:
        values = raster.alpha * values + (1 - raster.alpha) * encoding.background / 255
    if callable(resize):  # image processors take bytes
        pixels = np.broadcast_to((255 * values).round().astype(np.uint8), (*values.shape[:2], 3))
        return _from_bytes(Image.fromarray(pixels), encoding.background, resize, grey)
    if grey and values.shape[2] == 3:
        values = values @ [[0.299], [0.587], [0.114]]  # as Pillow does
    planes = values.transpose(2, 0, 1).astype(np.float32, order="C")
    if resize:
        fitted = [ImageOps.fit(Image.fromarray(plane), (resize, resize)) for plane in planes]
        planes = np.array(fitted, np.float32).clip(0, 1)
    return planes if grey or len(planes) == 3 else planes.repeat(3, axis=0)


def _as_raster(image: "Image | Raster", *, upright: bool = False) -> Raster:
    from PIL import ImageOps

    if isinstance(image, Raster):
        return image
    image = ImageOps.exif_transpose(image) if upright else image
    if image.mode[0] in "IF":
        return Raster.of(np.asarray(image))
    raster = Raster.of(np.asarray(image.convert("RGBA" if image.has_transparency_data else "RGB")))
    return replace(raster, is_part=getattr(image, "is_animated", False))


def _scaled(
    raster: Raster, values: npt.NDArray[np.generic], encoding: PixelEncoding
) -> npt.NDArray[np.float64]:
    low, high = encoding.range_of(raster.depth)
    return (values.astype(np.float64) - low) / (high - low)


def _visible_values(raster: Raster) -> npt.NDArray[np.generic]:
    values = raster.values if raster.alpha is None else raster.values[raster.alpha[..., 0] > 0]
    return values[np.isfinite(values)] if raster.depth == "float" else values


def _is_hidden(raster: Raster, encoding: PixelEncoding) -> bool:
    """Say whether shapes blend into the background where the opacity changes."""
    if raster.alpha is None:
        return False
    alpha = raster.alpha[..., 0]
    if alpha.mean() > _NEARLY_OPAQUE:
        colours = _scaled(raster, _visible_values(raster), encoding)
        if colours.size and np.ptp(colours) > _SAME_COLOUR:
            return False
    around = np.pad(alpha, 1, mode="edge")
    outline = alpha > np.minimum.reduce(
        (around[2:, 1:-1], around[:-2, 1:-1], around[1:-1, 2:], around[1:-1, :-2])
    )
    contrast = np.abs(_scaled(raster, raster.values[outline], encoding) - encoding.background / 255)
    weights = alpha[outline]
    return bool(weights[(contrast < _SAME_COLOUR).all(axis=1)].sum() > _MAX_HIDDEN_OUTLINE * weights.sum())


def _inspect(image: "Image | Raster", planes: Planes, encoding: PixelEncoding) -> Iterator[Loss]:
    is_plain = not isinstance(image, Raster) and image.mode[0] not in "IF" and not image.has_transparency_data
    depth, is_part = "8-bit", getattr(image, "is_animated", False) and getattr(image, "format", "") != "MPO"
    if not is_plain or encoding.range_of("8-bit") != (0, NOMINAL_MAX["8-bit"]):
        raster = _as_raster(image)
        depth, is_part, values = raster.depth, is_part or raster.is_part, _visible_values(raster)
        extremes = _scaled(raster, np.array([values.min(), values.max()] if values.size else []), encoding)
        if (np.abs(extremes - 0.5) > 0.5 + BLANK).any():
            yield "clipped"
        if depth == "float" and not np.isfinite(raster.values).all():
            yield "not finite"
        if _is_hidden(raster, encoding):
            yield "hidden"
    if is_part:
        yield "part"
    if encoding.ranges and depth not in {one.depth for one in encoding.ranges}:
        yield "other depth"
    if depth == "8-bit":
        low, high = planes.min(axis=(1, 2)), planes.max(axis=(1, 2))
    else:
        low, high = np.quantile(planes, (_OUTLIERS, 1 - _OUTLIERS), axis=(1, 2), method="nearest")
    if (high - low).max() < BLANK:
        yield "blank"
