"""Data sets that are read on demand: augmentation, collation, and the bits of runs."""

import json
import random
from contextlib import nullcontext

import numpy as np
import pytest
import torch
from torch.utils.data import ConcatDataset, Subset

from hearsay import BadInput, Dataset
from node.host.checkpoint import read_checkpoint, write_checkpoint
from node.learning.training import Trainer
from node.workloads import prediction
from node.workloads.data.raw_rows import EVALUATION_BATCH, read_rows
from node.workloads.models.build import build
from node.workloads.shipping.description import save_description
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Model, Training
from tests.support.data import load, opened, share


class Items(torch.utils.data.Dataset):
    """A data set that remembers the samples that it has given."""

    def __init__(self, length, sample=lambda k: [k / 10, 1.0, 0.0], **attributes):
        self.length, self.sample, self.given = length, sample, []
        vars(self).update(attributes)

    def __len__(self):
        return self.length

    def __getitem__(self, k):
        self.given.append(self.sample(k))
        return self.given[-1], k % 2


def noise(_):
    return [random.random(), np.random.rand(), torch.rand(1).item()]  # noqa: NPY002, S311


def trainer_of(data, **training):
    model = build(Model(kind="mlp"), (3,), 2, seed=1)
    return Trainer(model, share(data), Training(batch_size=4, **training), seed=1, device=0), model


def test_lazy_samples_train_as_arrays(own, tmp_path):
    x, y = map(np.array, zip(*(Items(30)[k] for k in range(30)), strict=True))
    np.save(tmp_path / "x.npy", x)
    results = []
    for dataset in (
        Dataset(x, y),
        Dataset(Items(30)),
        Dataset(np.load(tmp_path / "x.npy", mmap_mode="r"), y),
    ):
        trainer, model = trainer_of(own(dataset))
        trainer.local_sgd(15)
        results.append((model.x.tolist(), trainer.evaluate()))
    assert results[0] == results[1] == results[2]


def test_augmentation_is_new_and_resumes(own, tmp_path):
    items = Items(10, noise)
    data = own(Dataset(items))
    (one, model), (other, resumed) = trainer_of(data), trainer_of(data)
    items.given.clear()
    one.local_sgd(5)
    assert len(np.unique(items.given)) == 5 * 4 * 3
    write_checkpoint(tmp_path / "saved", one.state_dict())
    resumed.x.copy_(model.x)
    assert one.evaluate() == one.evaluate()
    one.local_sgd(5)
    other.load_state_dict(read_checkpoint(tmp_path / "saved", torch.device("cpu")))
    other.local_sgd(5)
    assert torch.equal(model.x, resumed.x)


def test_an_epoch_has_each_sample_once(own):
    items = Items(10)
    trainer, _ = trainer_of(own(Dataset(items, test_x=Items(2))), local_epochs=1)
    items.given.clear()
    assert trainer.local_sgd(3).samples == 10
    assert sorted(x[0] for x in items.given) == [k / 10 for k in range(10)]


@pytest.mark.parametrize(
    "wrap", [lambda s: s, lambda s: Subset(s, range(1, 9000)), lambda s: ConcatDataset([s, s])]
)
def test_listed_labels_spare_reading(own, wrap):
    items = Items(10_000, targets=[k % 2 for k in range(10_000)])
    mine = share(own(Dataset(wrap(items)), partition="shards", shards_per_device=1), 0, 2)
    assert len(items.given) < 500
    assert mine.train.batch(torch.arange(200)).y.float().var() < 0.05


def test_wrong_list_of_labels_is_not_believed(own):
    assert load(own(Dataset(Items(20, targets=list(range(20)))))).num_outputs == 2


def test_unreadable_sample_is_named(own):
    with pytest.raises(BadInput, match="sample 7 cannot be read: ZeroDivisionError"):
        load(own(Dataset(Items(20, lambda k: [1 / (k - 7)]))))


def test_generator_without_seed_gets_a_warning(own):
    one, again = (load(own(Dataset(Items(9, lambda _: np.random.default_rng().random(3))))) for _ in range(2))
    assert one.fingerprint == again.fingerprint
    assert "runs may not be reproducible" in one.schema.warnings[0]


ROWS = [
    {"text": "a", "input_ids": [5], "attention_mask": [1], "labels": [2]},
    {"text": "b c", "input_ids": [6, 7], "attention_mask": [1, 1], "labels": [0, 1]},
]


@pytest.mark.parametrize("items", [ROWS, {key: [row[key] for row in ROWS] for key in ROWS[0]}])
def test_dicts_are_padded(own, items):
    mine, schema = opened(own(Dataset(items, test_x=items)), label_kind="classes")
    x, y = mine.share(schema).train.whole()
    assert {key: one.tolist() for key, one in x.items()} == {
        "input_ids": [[5, 0], [6, 7]],
        "attention_mask": [[1, 0], [1, 1]],
    }
    assert (y.tolist(), schema.labels.num_outputs) == ([[2, -100], [0, 1]], 3)


def test_own_collate(own):
    def lengths(items):
        return torch.tensor([[len(text)] for text, _ in items]), [label for _, label in items]

    items = [("good", "yes"), ("bad", "no")]
    found = load(own(Dataset(items, test_x=items, collate=lengths)))
    assert (found.train_x.tolist(), found.train_y.tolist()) == ([[4], [3]], [1, 0])


def test_whole_numbers_among_floats_become_floats(own):
    items = [([0, 0], 0), ([0.5, 1], 1)]  # as JSON has them
    mine = share(own(Dataset(items, test_x=items)))
    assert mine.train.batch(torch.tensor([0])).x.dtype == torch.float32


def test_tuple_is_one_sample_if_its_parts_are_alike(own):
    twins, unlike = ([((np.ones(3), np.ones(size)), k) for k in range(2)] for size in (3, 4))
    assert load(own(Dataset(twins, test_x=twins))).sample_shape == (2, 3)
    assert [x.shape for x in share(own(Dataset(unlike, test_x=unlike))).train.whole().x] == [(2, 3), (2, 4)]


@pytest.mark.parametrize(("classes", "warns"), [("ac", True), ("ab", False), ("", False)])
def test_test_set_that_numbers_classes_otherwise(own, classes, warns):
    found = load(own(Dataset(Items(4, classes=list("abc")), test_x=Items(4, classes=list(classes)))))
    assert ("class 1 is b, and c in the test set" in str(found.schema.warnings)) == warns


def test_padding_gets_no_prediction(own):
    data = own(Dataset(ROWS, test_x=ROWS))
    batches = read_rows(ROWS, data, opened(data, label_kind="classes")[1]).batches
    assert [row for x in batches for row in x["input_ids"].tolist()] == [[5], [6, 7]]


@pytest.mark.parametrize("is_lazy", [True, False])
@pytest.mark.parametrize(
    ("train", "test", "is_normalised"),
    [(-2.0, -2.0, True), (0.5, 255.0, True), (-2.0, 0.5, False), (1.1, 1.1, False)],
    ids=["normalised", "unscaled", "augmented", "bicubic"],
)
def test_raw_pixels_are_refused_and_floats_warn_after_a_transform(
    own, monkeypatch, capsys, tmp_path, is_lazy, train, test, is_normalised
):
    def images(pixel):
        x = np.full((8, 1, 2, 2), pixel, np.float32)
        return (Items(8, x.__getitem__), None) if is_lazy else (x, np.arange(8) % 2)

    test_x, test_y = images(test)
    data = own(Dataset(*images(train), test_x=test_x, test_y=test_y))
    schema = opened(data, label_kind="classes")[1]
    model = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(4, 2))
    monkeypatch.setattr(prediction, "load_of_run", lambda *_: model)
    monkeypatch.setattr(prediction, "schema_of_run", lambda *_: schema)
    experiment = Experiment().model_copy(update={"data": data})

    def num_warnings(rows):
        found = prediction.predict(experiment, tmp_path, rows, common=True)
        return sum("apply the transform" in one for one in found.warnings)

    raw = np.full((2 * EVALUATION_BATCH + 1, 1, 2, 2), 200, np.uint8)
    with pytest.raises(BadInput, match="are uint8 pixels") if is_normalised else nullcontext():
        assert num_warnings(raw) == 0
    prepared = raw / 255
    assert num_warnings(prepared) == is_normalised
    prepared[EVALUATION_BATCH] = -0.01
    assert num_warnings(prepared) == 0
    save_description(data, schema, (), tmp_path)
    assert json.loads((tmp_path / "columns.json").read_text()).get("needs_transform", False) == is_normalised
    assert ("needs images after the transform" in capsys.readouterr().err) == is_normalised
