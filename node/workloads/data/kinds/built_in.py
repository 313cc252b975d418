"""The built-in data sets.

Image sets (`node/workloads/images`) are mapped into memory: all devices of a machine share the pixels and the
test set, and each device converts only its own training samples to floats.
"""

from importlib.metadata import distribution

import numpy as np

from node.workloads.data.arrays import ArrayReader
from node.workloads.data.reader import Found
from node.workloads.images.catalogue import IMAGE_SETS, NUM_CLASSES, ImageSet
from node.workloads.images.store import open_images
from node.workloads.language.sums import draw
from node.workloads.language.text import encoding_warning, python_documents, read_file, shakespeare, split
from protocol.experiment.sections.learning import Data
from protocol.random_streams import Purpose, stream

DIGITS_MAX = 16.0
NUM_TEST_SUMS = 400


def find_built_in(data: Data, seed: int) -> Found:
    """Return a data set; raises BadInput for one that is not on this machine."""
    match data.kind:
        case "digits":
            return _digits()
        case "synthetic":
            return _synthetic(data, seed)
        case "quadratic":
            return _quadratic(data)
        case "python" | "text" | "shakespeare":
            return _text(data)
        case "sums":
            return _sums(data, seed)
        case _:
            return _images(IMAGE_SETS[data.kind])


def _images(image_set: ImageSet) -> Found:
    images = open_images(image_set)
    return Found(
        ArrayReader(
            images.train_x,
            images.train_y,
            num_classes=NUM_CLASSES,
            convert=image_set.normalise,
            checked_as=image_set.name,
        ),
        ArrayReader(images.test_x, images.test_y, checked_as=image_set.name),
        files=images.found,
    )


def _quadratic(data: Data) -> Found:
    """Return curvatures a and centres b of quadratic losses; all of them are the test set.

    They are uneven, so that their minima lie far apart, and the minimum of their mean is known.
    """
    i, k = np.meshgrid(np.arange(data.num_samples), np.arange(data.num_features), indexing="ij")
    a, b = 0.5 + (3 * i + 5 * k) % 8 / 8, (5 * i + 3 * k) % 8 - 3.5
    losses = ArrayReader(a.astype(np.float32), b.astype(np.float32))
    return Found(losses, losses, groups=np.arange(data.num_samples))


def _text(data: Data) -> Found:
    """Return windows of text; the label of each is its document."""
    if data.kind == "python":
        documents = [document.encode() for document in python_documents().values()]
        train, test = split(documents, data.context)
    else:
        documents = [read_file(data.file if data.kind == "text" else str(shakespeare()))]
        train, test = split(documents, data.context, block_bytes=-(-len(documents[0]) // 10))
    return Found(
        ArrayReader(train.x, train.documents, num_classes=len(documents)),
        ArrayReader(test.x, test.documents),
        warnings=encoding_warning(documents[0], data.file) if data.kind == "text" else (),
    )


def _sums(data: Data, seed: int) -> Found:
    """Return problems with solutions; the label of each is its answer."""
    rng = stream(seed, Purpose.SYNTHETIC_DATA)
    train, test = (draw(number, data.terms, data.shown, rng) for number in (data.num_samples, NUM_TEST_SUMS))
    return Found(ArrayReader(*train, num_classes=10), ArrayReader(*test))


def _digits() -> Found:
    """Read the 1,797 8x8 digits that scikit-learn ships (UCI optdigits test set), scaled to [0, 1]."""
    # Its own function takes 1.3 s to import, which every start of a run would wait for.
    file = distribution("scikit-learn").locate_file("sklearn/datasets/data/digits.csv.gz")
    table = np.loadtxt(str(file), delimiter=",", dtype=np.float32)
    return Found(
        ArrayReader((table[:, :-1] / DIGITS_MAX).reshape(-1, 1, 8, 8), table[:, -1].astype(np.int64))
    )


def _synthetic(data: Data, seed: int) -> Found:
    """Draw Gaussian classes: unit noise around class means that lie 3 apart on average."""
    rng = stream(seed, Purpose.SYNTHETIC_DATA)
    y = np.arange(data.num_samples, dtype=np.int64) % data.num_classes
    means = rng.standard_normal((data.num_classes, data.num_features), dtype=np.float32)
    means *= 3 / np.sqrt(2 * data.num_features)
    x = rng.standard_normal((data.num_samples, data.num_features), dtype=np.float32)
    x += means[y]
    return Found(ArrayReader(x, y, num_classes=data.num_classes))
