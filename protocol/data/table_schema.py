"""Reads a data dictionary from a Frictionless Table Schema, https://datapackage.org/standard/table-schema/.

Versions 1 and 2 load. The standard permits further properties; ours are `public`, `role`, `scale`, `shares`
and `unit`.
"""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from math import fsum, isfinite, nan
from typing import Annotated, Literal, TypeAlias

from pydantic import BaseModel, ConfigDict, Field, StrictBool, ValidationError
from pydantic.alias_generators import to_camel

from protocol.data.columns import MAX_CATEGORIES
from protocol.data.dates import read_dates
from protocol.data.dictionary import Declared, Dictionary
from protocol.data.spelling import name_key, shown
from protocol.errors import BadInput, nearest

MAX_NUMBER = 1e38
"""A model computes in float32."""
_NUMBERS = ("number", "integer", "year", "time")
_DATES = ("date", "datetime", "yearmonth")
_OTHERS = ("string", "any", "boolean", "object", "array", "list", "duration", "geopoint", "geojson")


class _Part(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, extra="allow")


class _Labelled(_Part):
    value: bool | int | float | str


_Value: TypeAlias = bool | int | float | str | _Labelled | None


class _Constraints(_Part):
    minimum: object = None
    maximum: object = None
    exclusive_minimum: object = None
    exclusive_maximum: object = None
    enum: list[object] | None = None
    unique: bool = False


class _Field(_Part):
    name: Annotated[str, Field(min_length=1)]
    type: str = "any"
    format: str = "default"
    constraints: _Constraints = _Constraints()
    categories: list[_Value] | None = None
    missing_values: list[_Value] | None = None
    true_values: list[_Value] = ["true", "1"]
    false_values: list[_Value] = ["false", "0"]
    decimal_char: Literal["", ".", ","] = ""
    group_char: str = ""
    role: object = ""
    unit: object = ""
    scale: object = "linear"
    shares: list[Annotated[float, Field(gt=0, allow_inf_nan=False)]] = []


class _ForeignKey(_Part):
    fields: list[str] | str = []


class _Table(_Part):
    fields: Annotated[list[_Field], Field(min_length=1)]
    missing_values: list[_Value] = []
    primary_key: list[str] | str = []
    foreign_keys: list[_ForeignKey] = []
    public: StrictBool = False


def is_table_schema(content: object) -> bool:
    """Return whether some JSON is a Table Schema, or a Data Resource or Data Package around one."""
    return isinstance(content, dict) and not {"fields", "schema", "resources"}.isdisjoint(content)


def read_table_schema(content: object) -> Dictionary:
    """Return the dictionary in some JSON; raises BadInput that names the first fault, but not the file."""
    content = _unpacked(content)
    try:
        table = _Table.model_validate(content)
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        raise BadInput(f"{_place(content, first['loc'])}: {first['msg']}; correct it") from error
    for fault in _misspelt(table):
        raise BadInput(fault)
    for name, count in Counter(field.name.strip() for field in table.fields).items():
        if count > 1:
            raise BadInput(f"declares the column {shown(name)} twice; remove one")
    references = [name for key in table.foreign_keys for name in _names(key.fields)]
    keys = {*_names(table.primary_key), *references}
    fields = []
    for field in table.fields:
        try:
            fields.append(_declared(field, table.missing_values, is_key=field.name in keys))
        except BadInput as error:
            raise BadInput(f"column {shown(field.name)}: {error}") from error
    return Dictionary(fields=tuple(fields), is_public=table.public)


def _unpacked(content: object) -> object:
    """Return the schema of a Data Resource, or of the only table in a Data Package."""
    if not isinstance(content, dict) or "fields" in content:
        return content
    resources = content.get("resources", [content])
    tables = [one for one in resources if isinstance(one, dict)] if isinstance(resources, list) else []
    schemas = [one["schema"] for one in tables if isinstance(one.get("schema"), dict)]
    if not schemas or any(one != schemas[0] for one in schemas):
        found = "several different Table Schemas" if schemas else "no Table Schema"
        raise BadInput(f'contains {found}; name a JSON file with the "fields" of one table')
    return schemas[0]


def _place(content: object, location: Sequence[int | str]) -> str:
    """Return where a fault is, with the name of its column in place of an index."""
    if len(location) > 1 and location[0] == "fields" and isinstance(content, dict):
        field = content["fields"][location[1]]
        name = field.get("name") if isinstance(field, dict) else None
        column = shown(name) if name and isinstance(name, str) else f"number {int(location[1]) + 1}"
        return ": ".join([f"column {column}", *map(str, location[2:3])])
    return str(location[0])


def _misspelt(part: _Part) -> Iterator[str]:
    """Yield properties that nearly have the name of one that is read, and so would be ignored by mistake."""
    known = [str(field.alias) for field in type(part).model_fields.values()]
    for name in part.model_extra or ():
        if similar := get_close_matches(name, known, n=1, cutoff=0.85):
            yield f"has the unknown property {shown(name)}; did you mean {similar[0]!r}?"


def _names(key: list[str] | str) -> list[str]:
    return [key] if isinstance(key, str) else key


def _declared(field: _Field, missing: list[_Value], *, is_key: bool) -> Declared:
    for fault in (*_misspelt(field), *_misspelt(field.constraints)):
        raise BadInput(fault)
    if field.type not in (types := (*_NUMBERS, *_DATES, *_OTHERS)):
        raise BadInput(f"has the unknown type {shown(field.type)}; {nearest(field.type, types)}")
    if isinstance(field.scale, str) and field.scale not in ("linear", "log"):
        raise BadInput(f'scale = {shown(field.scale)}: must be "linear" or "log"')
    codes = missing if field.missing_values is None else field.missing_values
    role = field.role if isinstance(field.role, str) else ""
    declared = Declared(name=field.name.strip(), kind="other", role=role, missing=tuple(map(_text, codes)))
    if changes := _categories(field, declared.missing):
        return declared.model_copy(update=changes)
    if field.type not in (*_NUMBERS, *_DATES):
        return declared
    form = field.format.removeprefix("fmt:")
    form = form if field.type in (*_DATES, "time") and "%" in form else ""
    limits = _limits(field, form)
    if limits is None and (is_key or field.constraints.unique) and field.type in _NUMBERS:
        return declared
    changes = {
        "kind": "numbers" if field.type in _NUMBERS else "dates",
        "limits": limits,
        "is_skewed": field.scale == "log" and field.type in _NUMBERS,
        "unit": field.unit if isinstance(field.unit, str) else "",
        "decimal": field.decimal_char or {",": ".", ".": ","}.get(field.group_char, ""),
        "date_format": form,
        "has_clock": field.type == "datetime",
        "is_whole": field.type == "integer",
    }
    return declared.model_copy(update=changes)


def _text(value: object) -> str:
    """Return a value as a cell has it. The reader of tables drops the `.0` that pandas adds."""
    value = value.value if isinstance(value, _Labelled) else value
    if isinstance(value, bool):
        return str(value).lower()
    return re.sub(r"^(-?\d+)\.0$", r"\1", "" if value is None else str(value).strip())


def _categories(field: _Field, missing: Sequence[str]) -> dict[str, object]:
    """Return the entries of a declaration of categories; nothing if the field has none."""
    values: Sequence[object] | None = field.constraints.enum
    values = field.categories if values is None else values
    spellings = []
    if field.type == "boolean":
        values = ["false", "true"]
        spellings += [(_text(one), "false") for one in field.false_values]
        spellings += [(_text(one), "true") for one in field.true_values]
    if values is None or field.type not in ("string", "any", "boolean", "number", "integer", "year"):
        return {}
    if any(isinstance(value, list | dict) for value in values):
        raise BadInput("constraints.enum: must list texts or numbers")
    texts = [text for text in map(_text, values) if text and text not in missing]
    if not 0 < len(texts) <= MAX_CATEGORIES:
        raise BadInput(f"has {len(texts):,} categories; list 1 to {MAX_CATEGORIES:,}")
    for text, count in Counter(name_key(text, match_case=True) for text in texts).items():
        if count > 1:
            raise BadInput(f"has the category {shown(text)} twice; remove one")
    if len(field.shares) not in (0, len(texts)):
        raise BadInput(f"has {len(field.shares)} shares for {len(texts)} categories; list one for each")
    shares = [share / max(field.shares) for share in field.shares]
    are_whole = all(re.fullmatch(r"0|-?[1-9]\d{0,14}", text) for text in texts)
    return {
        "kind": "categories",
        "categories": tuple(texts),
        "are_integers": are_whole and field.type != "string",
        "spellings": tuple(spellings),
        "shares": tuple(max(share / fsum(shares), 1e-12) for share in shares),
    }


def _limits(field: _Field, date_format: str) -> tuple[float, float] | None:
    rules = field.constraints
    least = rules.exclusive_minimum if rules.minimum is None else rules.minimum
    largest = rules.exclusive_maximum if rules.maximum is None else rules.maximum
    if field.type == "time":  # a table has it in hours
        return 0.0, 24.0
    if least is None or largest is None:
        return None
    low, high = (_limit(one, field, date_format) for one in (least, largest))
    if low > high:
        raise BadInput(
            f"its minimum {shown(str(least))} is above its maximum {shown(str(largest))}; swap them"
        )
    return (low, high) if isfinite(low) and isfinite(high) else None


def _limit(value: object, field: _Field, date_format: str) -> float:
    text = str(value).strip()
    try:
        if field.type in _DATES:
            limit = float(read_dates([text], date_format)[0][0])
        else:
            written = text.replace(field.group_char, "").replace(field.decimal_char or ".", ".")
            limit = float(written if isinstance(value, str) else text)
    except ValueError:
        limit = nan
    if limit != limit or MAX_NUMBER < abs(limit) < float("inf"):
        example = "a date such as 2024-01-31" if field.type in _DATES else f"a number up to {MAX_NUMBER:g}"
        raise BadInput(f"the limit {shown(text)} must be {example}")
    return limit
