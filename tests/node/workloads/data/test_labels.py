"""The task says what labels mean."""

import numpy as np
import pytest
import torch
from sklearn.metrics import f1_score, hamming_loss, log_loss

from hearsay import BadInput, Dataset, Samples
from node.learning.supervised import Classification, MultiLabel
from protocol.experiment.sections.learning import Data
from tests.support.class_scores import scikit_scores
from tests.support.data import load, opened, parts

TAGS = [[1, 1, 0], [0, 0, 0]]
MEANINGS = [
    ("classes", [0, 2], "classes", 3, [0, 2]),
    ("classes", [[0.0], [2.0]], "classes", 3, [0, 2]),
    ("classes", [1, -1], "classes", 2, [1, 0]),
    ("classes", [True, False], "classes", 2, [1, 0]),
    ("classes", ["b", "a"], "classes", 2, [1, 0]),
    ("classes", [[0, 1, 0], [1, 0, 0]], "probabilities", 3, [[0.0, 1, 0], [1, 0, 0]]),
    ("classes", [[4, -100], [1, 2]], "tokens", 5, [[4, -100], [1, 2]]),
    ("multilabel", TAGS, "multilabel", 3, [[1.0, 1, 0], [0, 0, 0]]),
    ("numbers", [-2, 200], "numbers", 1, [-2.0, 200]),
    ("auto", TAGS, "multilabel", 3, TAGS),
    ("auto", [0.0, 2.0], "numbers", 1, [0.0, 2]),
    ("auto", [[300, 301], [302, 303]], "tokens", 304, [[300, 301], [302, 303]]),
]


def dataset_of(y, *, lazy=False):
    x = [[float(k)] for k in range(len(y))]
    pairs = list(zip(x, y, strict=True))
    return Dataset(pairs, test_x=pairs) if lazy else Dataset(x, y, x, y, groups=range(len(y)))


@pytest.mark.parametrize("lazy", [False, True])
@pytest.mark.parametrize(("wanted", "y", "kind", "num_outputs", "encoded"), MEANINGS)
def test_meaning(own, lazy, wanted, y, kind, num_outputs, encoded):
    found = load(own(dataset_of(y, lazy=lazy)), 1, wanted)
    assert (found.schema.labels.kind, found.num_outputs) == (kind, num_outputs)
    np.testing.assert_array_equal(found.train_y, torch.tensor(encoded).numpy(), strict=True)


@pytest.mark.parametrize(("wanted", "y", "kind"), [meaning[:3] for meaning in MEANINGS])
def test_each_partition_works_or_is_refused(own, wanted, y, kind):
    for partition in ("iid", "quantity", "groups", "shards", "dirichlet"):
        data = own(dataset_of(y * 10), partition=partition)
        if partition in ("shards", "dirichlet") and kind not in ("classes", "probabilities"):
            with pytest.raises(BadInput, match=f"{partition}: needs classes"):
                parts(data, 2, label_kind=wanted)
        else:
            assert sorted(np.concatenate(parts(data, 2, label_kind=wanted))) == list(range(20))


@pytest.mark.parametrize(
    ("wanted", "y", "error"),
    [
        ("classes", [0.5, 1], "set task.kind = regression"),
        ("classes", [-1, 0, 1], "a label is -1"),
        ("classes", [0, 10**12], "a label is 1000000000000"),
        ("numbers", ["a", "b"], "labels are text"),
        ("multilabel", [[0, 2], [1, 1]], "needs 0 or 1"),
    ],
)
def test_labels_that_do_not_fit(own, wanted, y, error):
    with pytest.raises(BadInput, match=error):
        load(own(dataset_of(y)), 1, wanted)


def test_values_of_a_regression_stay_on_the_device(own):
    mine, _ = opened(own(dataset_of([71234, 98765])), label_kind="numbers")
    assert "98765" not in mine.summary.model_dump_json()


def table_of(folder, labels, **keys):
    (folder / "t.csv").write_text("a,label\n" + "".join(f"{k % 3},{y}\n" for k, y in enumerate(labels * 5)))
    return Data(kind="table", file=str(folder / "t.csv"), **keys)


def test_own_task_is_told_of_ranks(tmp_path):
    doses = table_of(tmp_path, [5, 200])
    assert set(load(doses, 1, "numbers").train_y) == {5, 200}
    assert "label_kind" in load(doses, 1, "auto").schema.warnings[-1]
    assert not load(doses, 1, "classes").schema.warnings


@pytest.mark.parametrize(("match_case", "classes"), [(False, ("no", "yes")), (True, ("YES", "no", "yes"))])
def test_spellings_of_a_class(tmp_path, match_case, classes):
    table = table_of(tmp_path, ["yes", "yes", "yes ", "YES", "no"], match_case=match_case)
    assert load(table, 1, "classes").schema.labels.classes == classes


def test_metrics_agree_with_scikit_learn():
    generator = torch.Generator().manual_seed(1)
    logits, y = torch.randn(150, 3, 5, generator=generator), torch.randint(3, (150, 5), generator=generator)
    y[::2, 3:] = -100
    p, counted = logits.double().softmax(1).movedim(1, 2)[y >= 0], y[y >= 0]
    assert Classification().evaluate(torch.nn.Identity(), Samples(logits, y)) == pytest.approx(
        {**scikit_scores(counted, p.argmax(1)), "test_loss": log_loss(counted.numpy(), p.numpy())}
    )
    logits, tags = logits[:, 0], (y > 0).float()
    found = MultiLabel().evaluate(torch.nn.Identity(), Samples(logits, tags))
    assert found["f1"] == pytest.approx(f1_score(tags, logits > 0, average="micro"))
    assert found["accuracy"] == pytest.approx(1 - hamming_loss(tags, logits > 0))


def test_a_space_is_a_class(own):
    schema = load(own(dataset_of([" ", "a"])), 1, "classes").schema
    assert (schema.labels.classes, schema.warnings[1:]) == ((" ", "a"), ())


@pytest.mark.parametrize("label", ["cat", 1])
def test_single_class_gets_a_warning(own, label):
    assert "all samples have the same class" in str(
        load(own(dataset_of([label] * 2)), 1, "classes").schema.warnings
    )


@pytest.mark.parametrize("lazy", [False, True])
def test_numbers_of_a_function_that_merge_as_float32(own, lazy):
    close, x = 2.44e9 + np.arange(40.0), np.random.default_rng(0).normal(size=(40, 3))

    def warnings(x, y):
        dataset = Dataset(list(zip(x, y, strict=True))) if lazy else Dataset(x, y)
        return " ".join(load(own(dataset), 1, "numbers").schema.warnings)

    assert not warnings(x, x[:, 0])
    assert "labels are large and close together" in warnings(x, close)
    assert "numbers at index 3 of the samples" in warnings(np.c_[x, close], x[:, 0])


@pytest.mark.parametrize(
    ("labels", "keys", "warning"),
    [
        ([*range(18, 60)] * 3, {}, "look like measurements (42 different numbers from 18 to 59)"),
        ([*range(30)] * 2 + [3] * 50, {}, "look like measurements"),
        ([*range(0, 90, 3)] * 3, {}, "look like measurements"),
        (
            [f"{k}.5 kg" for k in range(30)],
            {},
            "look like measurements (30 different numbers such as 0.5 kg)",
        ),
        ([*range(1, 27)] * 3, {}, "26 different numbers from 1 to 26 are classes; if they are measurements"),
        ([*range(18, 60)] * 3, {"categories": ["Label"]}, ""),
        ([f"class {k}" for k in range(30)], {}, ""),
        ([3, 4, 5, 6, 7, 9], {}, ""),
        ([*range(-77, -61)] * 9, {}, "look like measurements (16 different numbers from -77 to -62)"),
        ([*range(1, 13)] * 9, {}, ""),
    ],
)
def test_measurements_as_classes_get_a_warning(tmp_path, labels, keys, warning):
    found = " ".join(load(table_of(tmp_path, labels, **keys), 1, "classes").schema.warnings)
    assert warning in found if warning else not found


def test_measurements_of_a_function(own):
    assert "task.kind = regression" in str(
        load(own(dataset_of([*range(50, 80)])), 1, "classes").schema.warnings
    )
    assert "regression" not in str(load(own(dataset_of([*range(0, 90, 3)])), 1, "classes").schema.warnings)
