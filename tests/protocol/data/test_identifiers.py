"""Which columns and labels of a device's own table count as identifiers."""

from calendar import month_name

import pytest

from protocol.data.columns import ColumnCounts
from protocol.data.identifiers import with_released_labels, without_identifiers
from protocol.data.labels import LabelCounts
from protocol.data.schema import DataSummary, SampleForm
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data


def counted(sizes, text="text {}"):
    return tuple((text.format(k), size) for k, size in enumerate(sizes))


@pytest.mark.parametrize(
    ("name", "categories", "is_withheld"),
    [
        ("who", counted([5] * 80), True),
        ("who", counted([16] * 20), True),
        ("who", counted([4] * 8), True),
        ("Last Name", counted([200] * 3), True),
        ("contact", counted([200] * 3, "a{}@example.org"), True),
        ("pat_name", counted([20] * 15), True),
        ("month", tuple((name, 10) for name in month_name[1:]), False),
        ("ward", counted([2, 2, 3]), False),
        ("month", counted([15] * 12), False),
        ("state", counted([60] * 100), False),
        ("diagnosis", counted([200, 90] + [3] * 15), False),
        ("drug_name", counted([30] * 4), False),
        ("address", (("U", 70), ("R", 30)), False),
        ("student", (("No", 70), ("Yes", 30)), False),
    ],
)
def test_columns(name, categories, is_withheld):
    column = ColumnCounts(
        name=name, kind="categories", num_filled=sum(dict(categories).values()), categories=categories
    )
    (sent,), warnings = without_identifiers([column], Data())
    assert sent.categories == (() if is_withheld else categories)
    assert (f'data.categories = ["{name}"]' in "".join(warnings)) == is_withheld
    assert without_identifiers([column], Data(categories=(name,))) == ((column,), [])


def test_a_placeholder_does_not_release_the_names_beside_it():
    column = ColumnCounts(name="kin", kind="categories", num_filled=300, categories=counted([200] + [5] * 20))
    assert without_identifiers([column], Data())[0][0].categories == (("text 0", 200),)


def test_class_indices_settings_and_a_stored_schema_release_labels():
    labels = LabelCounts(num_samples=800, shape=(), values=counted([10] * 80))
    summary = DataSummary(
        is_local=True,
        fingerprint="",
        num_train=640,
        num_test=160,
        form=SampleForm(),
        label_kind="classes",
        labels=labels,
    )
    indices = labels.model_copy(update={"values": tuple(enumerate([10] * 80))})
    numbered = summary.model_copy(update={"labels": indices})
    assert with_released_labels(numbered, ["class_id"], Data()) == numbered
    classes = tuple(dict(labels.values))
    with pytest.raises(BadInput, match=r"look like identifiers.*data\.classes"):
        with_released_labels(summary, ["species"], Data())
    for data, known in ((Data(classes=classes), ()), (Data(categories=("species",)), ()), (Data(), classes)):
        assert with_released_labels(summary, ["species"], data, known) == summary
