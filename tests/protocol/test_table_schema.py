"""Data dictionaries as people and other tools write them, and the schema that follows from one."""

import json

import pytest

from protocol.data.epsilon_caveats import epsilon_caveats
from protocol.data.given_schema import read_dictionary, read_given_schema
from protocol.errors import BadInput
from tests.support.dictionaries import FIELDS, naming, write_dictionary

AGE, LEVEL, WARD, LABEL = FIELDS


@pytest.fixture
def file(tmp_path):
    return tmp_path / "dictionary.json"


def limited(kind, minimum, maximum, **properties):
    return {"name": "x", "type": kind, "constraints": {"minimum": minimum, "maximum": maximum}, **properties}


DECLARATIONS = [
    (limited("number", "1.000,5", "2.000", decimalChar=",", groupChar="."), {"limits": (1000.5, 2000)}),
    (limited("number", 0.5, 2, groupChar="."), {"limits": (0.5, 2), "decimal": ","}),
    (limited("year", "1990", 2020), {"kind": "numbers", "limits": (1990, 2020)}),
    (limited("date", "1970-01-02", "1970-02-01"), {"kind": "dates", "limits": (1, 31)}),
    (limited("date", "02/01/1970", "01/02/1970", format="fmt:%d/%m/%Y"), {"limits": (1, 31)}),
    (limited("datetime", "1970-01-01T12:00:00Z", "1970-01-03T00:00:00Z"), {"limits": (0.5, 2)}),
    ({"type": "number", "constraints": {"exclusiveMinimum": 0, "maximum": 1}}, {"limits": (0, 1)}),
    ({"type": "string", "categories": ["a", "b"], "categoriesOrdered": True}, {"categories": ("a", "b")}),
    (
        {"type": "integer", "categories": [{"value": 1, "label": "a"}, {"value": 2}]},
        {"categories": ("1", "2"), "are_integers": True},
    ),
    ({"type": "string", "categories": ["a", "b"], "constraints": {"enum": ["b"]}}, {"categories": ("b",)}),
    ({"constraints": {"enum": [1.0, 2.5, None]}}, {"categories": ("1", "2.5"), "are_integers": False}),
    ({"type": "boolean"}, {"categories": ("false", "true")}),
    ({"missingValues": [{"value": "-99", "label": "refused"}]}, {"missing": ("-99",)}),
    (
        {"title": "X", "rdfType": "https://schema.org/Thing", "mine": [1]},
        {"kind": "other", "missing": ("NV",)},
    ),
    ({"type": "integer", "constraints": {"unique": True, "required": True}}, {"kind": "other"}),
    ({"type": "geopoint", "format": "array"}, {"kind": "other"}),
]


@pytest.mark.parametrize(("field", "expected"), DECLARATIONS)
def test_declarations_of_the_standard(file, field, expected):
    [read] = read_dictionary(write_dictionary(file, [{"name": "x"} | field], missingValues=["NV"])).fields
    assert {name: getattr(read, name) for name in expected} == expected


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("wrap", [lambda one: {"schema": one}, lambda one: {"resources": [{"schema": one}]}])
def test_resources_and_packages(file, wrap, encoding):
    expected = read_dictionary(write_dictionary(file))
    file.write_text(json.dumps(wrap({"fields": FIELDS})), encoding=encoding)
    assert read_dictionary(file) == expected


def test_keys_give_no_features(file):
    fields = [*FIELDS, {"name": "number", "type": "integer"}, {"name": "clinic", "type": "integer"}]
    write_dictionary(file, fields, primaryKey="number", foreignKeys=[{"fields": ["clinic"]}])
    schema = read_given_schema(naming(file, {"ignore": ["Age"]}))
    assert [column.name for column in schema.columns] == ["level", "ward"]
    assert "neither a range nor categories: number, clinic" in schema.notes[1]


FAULTS = [
    ([limited("number", 2, 1), LABEL], "column x: its minimum 2 is above its maximum 1"),
    ([limited("number", "low", 1), LABEL], "column x: the limit low must be a number"),
    ([limited("date", "soon", "later"), LABEL], "must be a date"),
    ([limited("numbr", 0, 1), LABEL], "unknown type numbr; did you mean 'number'"),
    ([AGE | {"missingvalues": ["0"]}, LABEL], "column age: .* did you mean 'missingValues'"),
    ([AGE | {"missingValues": "0"}, LABEL], "column age: missingValues: Input should be a valid list"),
    ([AGE | {"scale": "sqrt"}, LABEL], 'must be "linear" or "log"'),
    ([{"name": "x", "type": "number"}, LABEL], r'no range for x; .* data.ignore = \["x"\]'),
    ([{"type": "number"}], "column number 1: name: Field required"),
    ([AGE, AGE, LABEL], "declares the column age twice"),
    ([WARD | {"constraints": {"enum": ["a", "a "]}}, LABEL], "has the category a twice"),
    ([WARD | {"constraints": {"enum": ["a", "A"]}}, LABEL], "differ only in case"),
    ([AGE], "does not declare the label"),
    ([LABEL], "declares no column of features"),
    ([AGE, LEVEL | {"name": "label"}], "a classification needs one label with categories"),
    ([AGE, LABEL | {"shares": [1]}], "1 shares for 2 categories"),
    ([], "fields: List should have at least 1 item"),
]


@pytest.mark.parametrize(("fields", "message"), FAULTS)
def test_faults_are_named(file, fields, message):
    with pytest.raises(BadInput, match=f"^data.schema_from = .*dictionary.json: .*{message}"):
        read_given_schema(naming(write_dictionary(file, fields)))


def test_shares_balance_the_classes(file):
    balanced = naming(file, task={"kind": "classification", "class_weights": "balanced"})
    write_dictionary(file, [AGE, LABEL | {"shares": [80, 20]}])
    assert read_given_schema(balanced).class_weights == pytest.approx((0.625, 2.5))
    write_dictionary(file, [AGE, LABEL | {"shares": []}])
    with pytest.raises(BadInput, match='needs its "shares"'):
        read_given_schema(balanced)


@pytest.mark.parametrize(
    ("mark", "is_caveat"), [({}, True), ({"public": False}, True), ({"public": True}, False)]
)
def test_only_a_public_dictionary_guarantees_epsilon(file, mark, is_caveat):
    privacy = {"noise_multiplier": 1.0, "secret": True}
    experiment = naming(file, {"label": "age"}, privacy=privacy, task={"kind": "regression"})
    write_dictionary(file, **mark)
    caveats = epsilon_caveats(experiment, read_given_schema(experiment), [100])
    assert ['"public": true' in line for line in caveats] == [True] * is_caveat


def test_the_mark_must_be_a_boolean(file):
    with pytest.raises(BadInput, match="public: Input should be a valid boolean"):
        read_dictionary(write_dictionary(file, public="no"))
