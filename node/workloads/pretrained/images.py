"""Images for a pretrained classifier: in the size and the range of values that it has learned on."""

import json
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import torch
from torch import nn
from torch.nn.functional import interpolate

from node.workloads.images.catalogue import ImageSet
from node.workloads.pretrained.hub import refusal
from node.workloads.pretrained.library import Network, library, load_config
from node.workloads.pretrained.processor import Fit, SavedProcessor, load_processor
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Model

PROCESSOR = "preprocessor_config.json"
BICUBIC = 3
"""Pillow's number of that filter."""
SLACK = 0.25
"""By how much noise or a user's own scaling may leave [0, 1]; normalised images leave it by far more."""


@dataclass(frozen=True)
class ImageFormat:
    """The images that a network takes: pixels in [0, 1], less a mean, divided by a deviation."""

    side: int
    mean: tuple[float, ...]
    std: tuple[float, ...]
    processor: SavedProcessor | None = None
    """What resizes and crops images; None: their centre square is scaled to `side`."""

    @property
    def fit(self) -> Fit | None:
        """What resizes a decoded image, unless its centre square is wanted."""
        return self.processor.fit if self.processor else None

    def save(self, folder: Path) -> None:
        """Write the image processor with which transformers makes the same of any image."""
        if self.processor:
            self.processor.save(folder)
            return
        settings = {
            "image_processor_type": "BitImageProcessor",
            "size": {"shortest_edge": self.side},
            "crop_size": {"height": self.side, "width": self.side},
            "resample": BICUBIC,
            "image_mean": self.mean,
            "image_std": self.std,
        }
        (folder / PROCESSOR).write_text(json.dumps(settings, indent=2))


@cache
def takes_images(model: Model) -> bool:
    """Say whether a pretrained model is one for images; raises BadInput."""
    with library(model) as (transformers, _):
        return type(load_config(model)) in transformers.MODEL_FOR_IMAGE_CLASSIFICATION_MAPPING


def image_format(model: Model) -> ImageFormat:
    """Return what the image processor of a model makes, unless `model.image_size` is set; raises BadInput."""
    with suppress(
        BadInput
    ):  # the settings of a processor that transformers lacks may still be the usual ones
        if not model.image_size and (processor := load_processor(model)):
            return ImageFormat(min(processor.shape), processor.mean, processor.std, processor)
    return square_format(model)


def square_format(model: Model) -> ImageFormat:
    """Return the centre square of images, normalised as the model's processor states; raises BadInput."""
    with library(model) as (_, folder):
        if not (folder / PROCESSOR).is_file():
            raise refusal(model, f"has no {PROCESSOR}; save its image processor in the same folder")
        found = json.loads((folder / PROCESSOR).read_bytes())
        scales = found.get("do_rescale", True) and abs(255 * found.get("rescale_factor", 1 / 255) - 1) < 1e-3
        if not scales or any(
            found.get(key)
            for key in ("do_flip_channel_order", "do_flip_channels", "include_top", "rescale_offset")
        ):
            remedy = (
                "leave out model.image_size" if model.image_size else "load it in a custom model function"
            )
            raise refusal(model, f"uses non-standard image preprocessing; {remedy}")
        size = (found.get("do_center_crop", True) and found.get("crop_size")) or found["size"]
        side = size if isinstance(size, int) else size.get("shortest_edge") or size["height"]
        normalises = found.get("do_normalize", True)
        mean, std = (found["image_mean"], found["image_std"]) if normalises else ([0.0] * 3, [1.0] * 3)
        return ImageFormat(model.image_size or side, tuple(mean), tuple(std))


class ImageClassifier(nn.Module):
    """A network of transformers that takes the samples of a run, so devices keep their images small."""

    def __init__(
        self, network: Network, wanted: ImageFormat, given: ImageSet | None, *, are_resized: bool = False
    ) -> None:
        """given: the built-in set whose normalisation samples have; None: they are in [0, 1].

        are_resized: whether the processor has resized and cropped the samples when they were read.
        """
        super().__init__()
        self.network, self.wanted, self._given, self._are_resized = network, wanted, given, are_resized

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return the logits of grey or RGB images, shape (num_samples, channels, height, width)."""
        logits: torch.Tensor = self.network(pixel_values=self.pixel_values(x)).logits
        return logits

    def pixel_values(self, x: torch.Tensor) -> torch.Tensor:
        """Return images in the size and the range that the network takes."""
        if self._given:
            x = x * _by_channel(x, self._given.std) + _by_channel(x, self._given.mean)
        elif x.min() < -SLACK or x.max() > 1 + SLACK:
            raise BadInput(
                f"data: pixels are {x.min():.3g} to {x.max():.3g}; a pretrained model normalises them "
                f"itself, so give uint8, or floats in [0, 1]"
            )
        processor = self.wanted.processor
        x = (
            processor.fit_batch(x, are_resized=self._are_resized)
            if processor
            else _square(x, self.wanted.side)
        )
        return (x - _by_channel(x, self.wanted.mean)) / _by_channel(x, self.wanted.std)


def _square(x: torch.Tensor, wanted_side: int) -> torch.Tensor:
    side = min(x.shape[2:])
    top, left = ((length - side) // 2 for length in x.shape[2:])
    x = x[:, :, top : top + side, left : left + side]
    if side != wanted_side:  # with antialias, the filter is that of Pillow
        x = interpolate(x, wanted_side, mode="bicubic", antialias=True).clamp(0, 1)
    return x


def _by_channel(x: torch.Tensor, values: tuple[float, ...]) -> torch.Tensor:
    return x.new_tensor(values).view(-1, 1, 1)
