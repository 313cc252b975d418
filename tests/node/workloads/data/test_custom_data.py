"""Data sets that a user's function returns: arrays, and sets of torchvision and Hugging Face."""

from dataclasses import replace

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
import torch
from PIL import Image
from scipy.sparse import csr_matrix

import hearsay
from node.workloads.data.raw_rows import read_rows
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from tests.support.data import load, opened, share

PIXELS = np.random.default_rng(1).integers(0, 256, (6, 5, 6, 3), np.uint8)
LABELS = [2, 0, 1, 2, 0, 1]
PLANES = PIXELS.transpose(0, 3, 1, 2)


class Pairs(torch.utils.data.Dataset):
    """A data set of the form of torchvision's; item: whether it is transformed to a tensor."""

    def __init__(self, item):
        self.item = item

    def __len__(self):
        return len(PIXELS)

    def __getitem__(self, k):
        return self.item(k), LABELS[k]


@pytest.mark.parametrize(
    ("dataset", "wanted"),
    [
        (hearsay.Dataset(PIXELS, LABELS), PLANES),
        (hearsay.Dataset(PLANES, LABELS), PLANES),
        (hearsay.Dataset(torch.from_numpy(PIXELS[..., 0].copy()), torch.tensor(LABELS)), PLANES[:, :1]),
        (hearsay.Dataset(Pairs(lambda k: Image.fromarray(PIXELS[k]))), PLANES),
        (hearsay.Dataset(Pairs(lambda k: torch.tensor(PLANES[k] / 255))), PLANES),
        (
            hearsay.Dataset([{"img": Image.fromarray(PIXELS[k]), "label": LABELS[k]} for k in range(6)]),
            PLANES,
        ),
    ],
    ids=["arrays", "planes", "grey tensors", "PIL", "ToTensor", "Hugging Face"],
)
def test_images(own, dataset, wanted):
    found = load(own(replace(dataset, test_x=dataset.x, test_y=dataset.y)))
    np.testing.assert_array_equal(found.train_x, wanted.astype(np.float32) / 255, strict=True)
    assert found.train_y.tolist() == LABELS


def test_hugging_face_dataset(own, tmp_path):
    import datasets  # slow to import, and only this test needs it

    images = [Image.fromarray(image) for image in PIXELS]
    features = datasets.Features({"img": datasets.Image(), "label": datasets.ClassLabel(names=list("abc"))})
    datasets.Dataset.from_dict({"img": images, "label": LABELS}, features).save_to_disk(tmp_path)
    stored = datasets.load_from_disk(tmp_path)
    found = load(own(hearsay.Dataset(stored, test_x=stored)))
    np.testing.assert_array_equal(found.train_x, PLANES.astype(np.float32) / 255)
    assert found.schema.output_names == ("a", "b", "c")


@pytest.mark.parametrize(
    ("dataset", "error"),
    [
        (hearsay.Dataset([1, 2]), "an item is a int; give (sample, label) pairs"),
        (hearsay.Dataset([{"a": 1, "b": 2, "c": 3}] * 2), "an item is a dict with a, b, c; give inputs"),
        (
            hearsay.Dataset([(PIXELS[0], 1), (PIXELS[0, 1:], 1)]),
            "have different shapes, such as .* resize them",
        ),
        (
            hearsay.Dataset(PIXELS.reshape(6, 5, 9, 2), LABELS),
            r"images have the shape \(5, 9, 2\); give",
        ),
        (hearsay.Dataset(["a", "b"], [1, 0]), "samples have the type <U1; give numbers"),
        (hearsay.Dataset([[1.0], [np.nan]], [1, 0]), "sample 1 has values that are not finite"),
        (hearsay.Dataset([([1.0], 1), ([np.nan], 0)]), "sample 1 has values that are not finite"),
        (hearsay.Dataset([[1.0], [2.0]], pd.Series(["a", None])), "label 1 is (nan|None)"),
        (hearsay.Dataset([[1.0, 2.0, 3.0]] * 2), "rows of numbers without labels"),
        (hearsay.Dataset(iter([])), "give a data set with a length"),
        (hearsay.Dataset([[1.0]], [0], [[1.0, 2.0]], [0]), "those of the test set float32 of shape"),
    ],
)
def test_unusable_data(own, dataset, error):
    with pytest.raises(BadInput, match=error.replace("(sample, label)", r"\(sample, label\)")):
        load(own(dataset))


def test_pandas_rows_count_by_position(own):
    table = pd.DataFrame({"a": [1.5, 2.5], "b": [True, False], "y": ["no", "yes"]}, index=[1, 0])
    x, y = table[["a", "b"]], table.y
    found = load(own(hearsay.Dataset(x, y, x[["b", "a"]], y)))
    assert (found.train_x.tolist(), found.train_y.tolist()) == ([[1.5, 1], [2.5, 0]], [0, 1])
    [rows] = read_rows(table[["y", "b", "a"]], Data(), found.schema).batches
    assert rows.tolist() == found.test_x.tolist() == found.train_x.tolist()


def written(folder, name, source, **keys):
    (folder / f"{name}.py").write_text(f"import random, torch, hearsay, numpy as np\n{source}")
    return Data(kind=f"{folder}/{name}.py:data", **keys)


@pytest.mark.parametrize("draw", ["random.random()", "np.random.rand()", "torch.rand(1).item()"])
@pytest.mark.parametrize("place", ["x = {}\ndef data():", "def data():\n x = {}"], ids=["import", "call"])
def test_global_generators_follow_the_seed(tmp_path, draw, place):
    source = place.format(f"[[{draw}]] * 9") + "\n return hearsay.Dataset(x, [0] * 9)"
    one, again, other = (
        load(written(tmp_path, name, source), seed) for name, seed in zip("abc", (1, 1, 2), strict=True)
    )
    assert one.fingerprint == again.fingerprint != other.fingerprint


def test_seed_at_the_top_of_a_file_holds(tmp_path):
    data = written(
        tmp_path, "a", "np.random.seed(5)\ndata = lambda: hearsay.Dataset([[np.random.rand()]] * 9, [0] * 9)"
    )
    assert load(data).train_x[0, 0] == np.float32(np.random.RandomState(5).rand())


@pytest.mark.parametrize(
    ("parameter", "options", "is_local"),
    [
        ("device", {}, True),
        ("device='cpu'", {}, False),
        ("device", {"device": "cpu"}, False),
        ("**kwargs", {}, False),
    ],
)
def test_device_of_torch_is_no_device_number(tmp_path, parameter, options, is_local):
    data = written(
        tmp_path,
        "a",
        f"def data({parameter}): return hearsay.Dataset([[1.0]] * 20, [0] * 20)",
        options=options,
    )
    assert opened(data)[0].summary.is_local is is_local


def test_devices_agree_on_a_class_that_one_lacks(own):
    sites = [hearsay.Dataset(np.ones((len(y), 1)), y, [[1.0]], y[:1]) for y in (["b", "c"], ["c", "a", "b"])]
    data = own(*sites)
    assert [share(data, device, 2).train.y.tolist() for device in range(2)] == [[1, 2], [2, 0, 1]]
    with pytest.raises(BadInput, match="shards: each device has its own data"):
        share(own(*sites, partition="shards"), 0, 2)


def test_whole_groups_are_held_out(own):
    persons = np.arange(200) % 10
    dataset = hearsay.Dataset(persons[:, None] * 1.0, persons % 2, groups=persons)
    [warning] = load(own(dataset)).schema.warnings
    assert "10 of the 10 groups" in warning
    apart = load(own(dataset, test_by="groups"))
    assert (len(set(apart.train_x.flat)), len(set(apart.test_x.flat)), apart.schema.warnings) == (8, 2, ())
    given = replace(dataset, test_x=[[0.0], [1.0]], test_y=[0, 1], test_groups=[9, 10])
    assert "1 of the 2 groups" in load(own(given)).schema.warnings[0]


def test_tables_of_arrow_are_read_by_rows(own):
    x, y = pa.table({"a": [1.0, 2], "b": [3.0, 4]}), pa.array([1, 0])
    found = load(own(hearsay.Dataset(x, y, x, y)))
    assert (found.train_x.tolist(), found.train_y.tolist()) == ([[1, 3], [2, 4]], [1, 0])


def test_sparse_matrix_is_refused(own):
    with pytest.raises(BadInput, match="toarray"):
        load(own(hearsay.Dataset(csr_matrix(np.eye(6)), LABELS)))


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_outputs_of_a_network_are_samples_and_labels(own, dtype):
    x = torch.eye(2, dtype=dtype, requires_grad=True) * 0.5
    for pair in (x, x), (list(zip(x, x, strict=True)), None):
        found = load(own(hearsay.Dataset(*pair, *pair)))
        assert found.train_x.tolist() == found.train_y.tolist() == [[0.5, 0], [0, 0.5]]
