"""The supported image sets: parts, sizes, checksums, download addresses, and how pixels are scaled."""

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Literal

import numpy as np
import numpy.typing as npt

from node.workloads.images.cifar import RECORD_BYTES
from protocol.arrays import Float32s


@dataclass(frozen=True)
class Part:
    """One unpacked file of an image set; md5 is None if it is not known."""

    name: str
    num_bytes: int
    md5: str | None = None
    pickle_md5: str | None = None
    """MD5 of the pickle with the same images; None if there is none."""
    may_be_prefix: bool = False
    """Whether a shorter file that ends after a whole record is accepted."""

    @property
    def pickle(self) -> str:
        """Name of the pickle with the same images."""
        return self.name.removesuffix(".bin")


@dataclass(frozen=True)
class ImageSet:
    """A published image set. train and test are its parts; downloads maps file names to MD5 checksums.

    Pixels of channel c are scaled to (pixel / 255 - mean[c]) / std[c].
    """

    name: str
    folder: str
    sample_shape: tuple[int, int, int]
    mean: tuple[float, ...]
    std: tuple[float, ...]
    train: tuple[Part, ...]
    test: tuple[Part, ...]
    layout: Literal["idx", "records"]
    """Format of the parts.

    idx: separate parts for images and labels, all required. records: each part has both, and any of the
    training parts is enough to train.
    """
    url: str
    downloads: Mapping[str, str]
    archive: str = ""
    """The download with all parts, in its folder archive_folder; empty if each part is a download."""
    archive_folder: str = ""
    torchvision_folders: tuple[str, ...] = ()
    """Folders in which torchvision keeps the parts, relative to its folder for all sets or for this one."""
    pickle_folder: str = ""
    """Folder in which torchvision keeps the parts as pickles, named like the parts without suffix."""

    @property
    def parts(self) -> tuple[Part, ...]:
        """All parts, for training and for testing."""
        return self.train + self.test

    def normalise(self, pixels: npt.NDArray[np.generic]) -> Float32s:
        """Scale pixels, shape (n, channels, height, width), by each channel's mean and standard deviation."""
        x = pixels.astype(np.float32)
        x /= 255
        x -= np.array(self.mean, np.float32)[:, np.newaxis, np.newaxis]
        x /= np.array(self.std, np.float32)[:, np.newaxis, np.newaxis]
        return x


FASHION_MNIST = ImageSet(  # Xiao, Rasul and Vollgraf, arXiv 1708.07747
    name="fashion_mnist",
    folder="fashion-mnist",
    sample_shape=(1, 28, 28),
    mean=(0.2860,),
    std=(0.3530,),
    train=(
        Part("train-images-idx3-ubyte", 16 + 60_000 * 28 * 28, "f4a8712d7a061bf5bd6d2ca38dc4d50a"),
        Part("train-labels-idx1-ubyte", 8 + 60_000, "9018921c3c673c538a1fc5bad174d6f9"),
    ),
    test=(
        Part("t10k-images-idx3-ubyte", 16 + 10_000 * 28 * 28, "8181f5470baa50b63fa0f6fddb340f0a"),
        Part("t10k-labels-idx1-ubyte", 8 + 10_000, "15d484375f8d13e6eb1aabb0c3f46965"),
    ),
    layout="idx",
    url="http://fashion-mnist.s3-website.eu-central-1.amazonaws.com/",
    downloads=MappingProxyType(
        {
            "train-images-idx3-ubyte.gz": "8d4fb7e6c68d591d4c3dfef9ec88bf0d",
            "train-labels-idx1-ubyte.gz": "25c81989df183df01b3e8a0aad5dffbe",
            "t10k-images-idx3-ubyte.gz": "bef4ecab320f06d8554ea6380940ec79",
            "t10k-labels-idx1-ubyte.gz": "bb300cfdad3c16e7a12a480ee83cd310",
        }
    ),
    torchvision_folders=("FashionMNIST/raw", "raw"),
)

CIFAR10 = ImageSet(  # Krizhevsky, "Learning Multiple Layers of Features from Tiny Images", 2009
    name="cifar10",
    folder="cifar-10",
    sample_shape=(3, 32, 32),
    mean=(0.4914, 0.4822, 0.4465),
    std=(0.2470, 0.2435, 0.2616),
    train=(
        Part(
            "data_batch_1.bin",
            10_000 * RECORD_BYTES,
            "5dd7e06a14cb22eb9f671a540d1b7c25",
            "c99cafc152244af753f735de768cd75f",
        ),
        Part(
            "data_batch_2.bin",
            10_000 * RECORD_BYTES,
            "5ea93a67294ea407fff1d09f752e9692",
            "d4bba439e000b95fd0a9bffe97cbabec",
        ),
        Part("data_batch_3.bin", 10_000 * RECORD_BYTES, None, "54ebc095f3ab1f0389bbae665268c751"),
        Part("data_batch_4.bin", 10_000 * RECORD_BYTES, None, "634d18415352ddfa80567beed471001a"),
        Part("data_batch_5.bin", 10_000 * RECORD_BYTES, None, "482c414d41f54cd18b22e5b47cb7c3cb"),
    ),
    test=(
        Part(
            "test_batch.bin",
            10_000 * RECORD_BYTES,
            None,
            "40351d587109b95175f43aff81a1287e",
            may_be_prefix=True,
        ),
    ),
    layout="records",
    url="https://www.cs.toronto.edu/~kriz/",
    downloads=MappingProxyType({"cifar-10-binary.tar.gz": "c32a1d4ab5d03f1284b67883e8d87530"}),
    archive="cifar-10-binary.tar.gz",
    archive_folder="cifar-10-batches-bin",
    pickle_folder="cifar-10-batches-py",
)

IMAGE_SETS: Mapping[str, ImageSet] = MappingProxyType({s.name: s for s in (FASHION_MNIST, CIFAR10)})
NUM_CLASSES = 10
"""Classes in each of the image sets."""
