"""Fashion-MNIST as a user's torch `Dataset` with a random transform, for `benchmarks.studies`."""

import gzip
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

import hearsay


class Images(torch.utils.data.Dataset[tuple[Tensor, int]]):
    """Standardises an image when it is read, and mirrors half of the training images."""

    def __init__(self, folder: Path, part: str) -> None:
        self.pixels = read(folder / f"{part}-images-idx3-ubyte.gz", 16).view(-1, 1, 28, 28)
        self.targets: list[int] = read(folder / f"{part}-labels-idx1-ubyte.gz", 8).tolist()
        self.is_augmented = part == "train"

    def __len__(self) -> int:
        return len(self.targets)

    def __getitem__(self, row: int) -> tuple[Tensor, int]:
        image = (self.pixels[row] / 255 - 0.286) / 0.353
        is_mirrored = self.is_augmented and torch.rand(()) < 0.5
        return image.flip(-1) if is_mirrored else image, self.targets[row]


def read(file: Path, header_bytes: int) -> Tensor:
    """Return the bytes of a compressed IDX file."""
    return torch.tensor(np.frombuffer(gzip.decompress(file.read_bytes()), "u1")[header_bytes:])


def data(folder: str) -> hearsay.Dataset:
    """Return the training and test set in a folder."""
    return hearsay.Dataset(Images(Path(folder), "train"), test_x=Images(Path(folder), "t10k"))
