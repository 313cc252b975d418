"""The image processor that a model was saved with, as two steps: geometry on bytes, and a linear map."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias

import numpy as np
import torch

from node.workloads.data.reader import Array
from node.workloads.pretrained.library import library, load_config
from protocol.experiment.sections.learning import Model

if TYPE_CHECKING:
    from PIL.Image import Image

Fit: TypeAlias = Callable[["Image"], Array]
"""Resizes an RGB image to pixels of shape (height, width, 3)."""

_PIXEL_STEPS = ("do_rescale", "do_normalize", "do_flip_channel_order", "do_flip_channels", "include_top")
"""Switches of processors that change the values of pixels."""


@dataclass(frozen=True)
class SavedProcessor:
    """A processor whose outputs have one shape, and are (pixels in [0, 1] - mean) / std in each channel."""

    processor: Any
    shape: tuple[int, int]
    """Height and width of its outputs."""
    keeps_shape: bool
    """Whether an image of that shape is neither resized nor cropped."""
    channels: tuple[int, ...]
    """The colour that each input channel of the network has; one channel is grey."""
    mean: tuple[float, ...]
    std: tuple[float, ...]

    def fit(self, image: "Image") -> Array:
        """Return an RGB image resized and cropped, as uint8 of shape (height, width, 3)."""
        return _fit(self.processor, image)

    def fit_batch(self, x: torch.Tensor, *, are_resized: bool) -> torch.Tensor:
        """Return grey or RGB images in [0, 1], channels first, with the shape and channels of the network."""
        from PIL.Image import fromarray

        if x.shape[2:] != self.shape or not (are_resized or self.keeps_shape):
            pixels = (255 * x).round().clamp(0, 255).to("cpu", torch.uint8).expand(-1, 3, -1, -1)
            fitted = np.stack([self.fit(fromarray(one)) for one in pixels.permute(0, 2, 3, 1).numpy()])
            x = torch.from_numpy(fitted).to(x.device).permute(0, 3, 1, 2).contiguous() / 255
        if x.shape[1] == 1 or self.channels == (0, 1, 2):
            return x
        if len(self.channels) == 1:  # the weights of Pillow's conversion to grey (ITU-R 601-2)
            return (x * x.new_tensor([0.299, 0.587, 0.114]).view(3, 1, 1)).sum(1, keepdim=True)
        return x[:, list(self.channels)]

    def save(self, folder: Path) -> None:
        """Write the settings of the processor."""
        self.processor.save_pretrained(folder)


@cache
def load_processor(model: Model) -> SavedProcessor | None:
    """Return the processor of a model; None if it does not have that form. Raises BadInput."""
    from PIL.Image import fromarray, new

    config = load_config(model)
    with library(model) as (transformers, folder):
        # Only the backend of Pillow is on every host, and all devices must see the same pixels.
        processor = transformers.AutoImageProcessor.from_pretrained(
            folder, config=config, backend="pil", trust_remote_code=False
        )
        mode = "L" if getattr(config, "num_channels", 3) == 1 else "RGB"

        def process(image: "Image") -> Array:
            return np.asarray(processor(image.convert(mode))["pixel_values"][0], np.float64)

        def noise(height: int, width: int) -> "Image":
            return fromarray(np.random.default_rng(0).integers(256, size=(height, width, 3), dtype=np.uint8))

        shape = _fit(processor, noise(40, 60)).shape
        if shape != _fit(processor, noise(70, 50)).shape:
            return None
        height, width = shape[:2]
        # Processors name their steps in many ways, so the map is measured on plain colours.
        black, white, red = (
            process(new("RGB", (width, height), colour))[:, height // 2, width // 2]
            for colour in ("black", "white", "red")
        )
        mean, std = -black / (white - black), 1 / (white - black)
        same_shape = noise(height, width)
        saved = SavedProcessor(
            processor,
            (height, width),
            keeps_shape=np.array_equal(_fit(processor, same_shape), np.asarray(same_shape)),
            channels=(0,) if mode == "L" else (0, 1, 2) if red[0] != black[0] else (2, 1, 0),
            mean=_as_stated(mean, getattr(processor, "image_mean", None)),
            std=_as_stated(std, getattr(processor, "image_std", None)),
        )
        probe = noise(40, 60).convert(mode).convert("RGB")
        x = saved.fit_batch(torch.tensor(np.asarray(probe)).permute(2, 0, 1)[None] / 255, are_resized=False)
        expected = process(probe) * std[:, None, None] + mean[:, None, None]
        return saved if np.allclose(x[0].numpy(), expected, atol=1e-4) else None


def _fit(processor: Any, image: "Image") -> Array:  # noqa: ANN401
    off = {step: False for step in _PIXEL_STEPS if getattr(processor, step, False)}
    return np.moveaxis(np.asarray(processor(image, **off)["pixel_values"][0], np.uint8), 0, -1)


def _as_stated(measured: Array, stated: Any) -> tuple[float, ...]:  # noqa: ANN401
    """Return the values of the settings where the measured ones differ only by rounding."""
    fits = np.shape(stated) == measured.shape and np.allclose(measured, stated, atol=1e-6)
    return tuple(map(float, stated if fits else measured))
