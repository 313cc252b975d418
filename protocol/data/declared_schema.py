"""The schema that follows from a data dictionary alone, without statistics of any site."""

from collections import Counter
from collections.abc import Iterator, Sequence
from math import log1p

from protocol.data.columns import DAYS_PER_YEAR, MIN_CYCLES, Column
from protocol.data.dictionary import Declared, Dictionary
from protocol.data.encoder import NUM_HASHES, EncoderUse
from protocol.data.labels import LabelCode, LabelKind
from protocol.data.precision import is_narrow
from protocol.data.schema import SampleForm, Schema
from protocol.data.spelling import as_setting, listed, match_names, name_key, shown
from protocol.errors import BadInput, nearest
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data

RANGE_DEVIATIONS = 4
"""A range becomes the features from -2 to 2, as if it spanned so many standard deviations."""
LOG_STEPS = 1000
"""A logarithmic scale resolves at most this part of the range above the least value."""
SKEWED_LABEL = (0.1, 0.1)
"""The centre and the scale of a skewed label, as parts of its range."""
FIXED_DATES = {"fill": 18262.0, "mean": 18262.0, "deviation": 10 * DAYS_PER_YEAR}
"""The scaling of dates without a range: decades since 1 January 2020."""
_FLAGS = ({"0", "1"}, {"false", "true"}, {"no", "yes"})
_LABEL_KINDS: dict[str, LabelKind] = {
    "classification": "classes",
    "multilabel": "multilabel",
    "regression": "numbers",
}


def label_fields(dictionary: Dictionary, data: Data) -> list[Declared]:
    """Return the declarations of the labels; raises BadInput."""
    names = [field.name for field in dictionary.fields]
    wanted = data.label_columns or list(match_names(("label", "y"), names))[:1] or ["label"]
    places = match_names(wanted, names)
    for name in wanted:
        if name not in places:
            hint = shown(nearest(name, names[:1000]), 300)
            raise BadInput(f"does not declare the label {shown(name)}; add it, or set data.label; {hint}")
    return [dictionary.fields[places[name]] for name in wanted]


def feature_fields(dictionary: Dictionary, data: Data) -> list[Declared]:
    """Return the declarations of the columns that give features; raises BadInput."""
    labels = [field.name for field in label_fields(dictionary, data)]
    others = [*labels, data.group, data.test, *data.ignore, *text_names(data)]
    places = set(match_names(others, [field.name for field in dictionary.fields]).values())
    return [one for k, one in enumerate(dictionary.fields) if k not in places and one.kind != "other"]


def text_names(data: Data) -> tuple[str, ...]:
    """Return the columns whose texts are hashed."""
    return data.text_columns if data.encoder == "hashing" else ()


def declared_schema(dictionary: Dictionary, experiment: Experiment) -> Schema:
    """Return how a run encodes the declared columns; raises BadInput that does not name the dictionary."""
    data = experiment.data
    if experiment.model.is_pretrained:
        raise BadInput(
            "declares columns of features, and a pretrained model reads only texts; remove it, and list the "
            "classes in data.classes"
        )
    if data.encoder not in ("none", "hashing"):
        raise BadInput(
            "replaces the statistics by which the vectors of data.encoder would be scaled; remove it, or set "
            'data.encoder = "hashing" for texts'
        )
    labels, features = label_fields(dictionary, data), feature_fields(dictionary, data)
    texts = text_names(data)
    time = dictionary.find(data.time)
    for fault in _faults(dictionary, [one for one in features if one is not time], data):
        raise BadInput(fault)
    columns = tuple(_of_log(one) if is_time_of_log(one, time) else _column(one, data) for one in features)
    columns += tuple(Column(name=name, kind="hashed") for name in texts)
    if not any(column.num_features for column in columns):
        raise BadInput("declares no column of features; give each a range, or its categories")
    code = _label_code(labels, _LABEL_KINDS.get(experiment.task.kind, "auto"), data)
    shares = labels[0].shares if code.classes else ()
    is_uncounted = experiment.has_site_data or experiment.hides_statistics
    if experiment.task.balances_classes and is_uncounted and not shares:
        raise BadInput(
            f'column {shown(labels[0].name)}: task.class_weights = "balanced" needs its "shares"; add them, '
            "or list the weights"
        )
    return Schema(
        form=SampleForm(shape=(sum(column.num_features for column in columns),)),
        labels=code,
        num_train=0,
        class_weights=tuple(1 / (len(shares) * one) for one in shares if experiment.task.balances_classes),
        class_shares=shares if experiment.task.balances_decisions else (),
        label_scaling=tuple(map(_label_scaling, labels)) if experiment.scales_labels else (),
        columns=columns,
        output_names=tuple(one.name for one in labels) if len(labels) > 1 else (),
        notes=(*_notes(dictionary, features, data), f"labels: {code.meaning}"),
        finds_stray_quotes=True,
        keeps_frozen_statistics=True,
        decoding_version=data.decoding_version,
        dictionary=dictionary,
        encoder=EncoderUse(kind="hashing", texts=texts, size=NUM_HASHES) if texts else None,
    )


def _faults(dictionary: Dictionary, features: Sequence[Declared], data: Data) -> Iterator[str]:
    if unlimited := [one.name for one in features if one.kind == "numbers" and not one.limits]:
        yield (
            f"gives no range for {listed(unlimited)}; add constraints.minimum and constraints.maximum, or "
            f"set data.ignore = {as_setting([*data.ignore, *unlimited])}"
        )
    for field in filter(None, map(dictionary.find, data.categories)):
        if not field.categories:
            yield f"column {shown(field.name)}: is in data.categories; list its own in constraints.enum"
    for field in features:
        keys = Counter(name_key(text, match_case=data.match_case) for text in field.categories)
        if len(keys) < len(field.categories):
            yield f"column {shown(field.name)}: has categories that differ only in case; see data.match_case"


def _column(field: Declared, data: Data) -> Column:
    if field.kind == "categories":
        return Column(name=field.name, kind="categories", categories=field.categories)
    if field.kind == "dates":
        dates = Column(name=field.name, kind="dates", periods_days=_periods(field))
        return dates.model_copy(update=_scaling(field) if field.limits else FIXED_DATES)
    field = field.model_copy(update={"is_skewed": field.is_skewed and data.standardise})
    numbers = Column(name=field.name, kind="numbers", is_float64=True).model_copy(update=_scaling(field))
    return numbers if data.standardise else numbers.model_copy(update={"mean": 0.0, "deviation": 1.0})


def _scaling(field: Declared) -> dict[str, object]:
    """Return the entries of a column that map its range to the features from -2 to 2, and a gap to 0."""
    assert field.limits
    low, high = field.limits
    high += field.has_clock  # a limit without a time of day includes its day
    middle = (low + high) / 2
    if not field.is_skewed or low == high:
        deviation = (high - low) / RANGE_DEVIATIONS or 1.0
        return {"limits": (low, high), "fill": middle, "mean": middle, "deviation": deviation}
    unit = max(low, (high - low) / LOG_STEPS)
    span = log1p((high - low) / unit)
    return {
        "limits": field.limits,
        "log_unit": unit,
        "fill": span / 2,
        "mean": span / 2,
        "deviation": span / RANGE_DEVIATIONS,
    }


def _periods(field: Declared) -> tuple[float, ...]:
    return (DAYS_PER_YEAR, 7, 1) if field.has_clock else (DAYS_PER_YEAR, 7)


def is_time_of_log(field: Declared, time: Declared | None) -> bool:
    """Return whether a column is the time of a log, or a date with the same range, which advances with it."""
    advances = time and time.limits and (field.kind, field.limits) == ("dates", time.limits)
    return field.kind != "categories" and bool(field is time or advances)


def _of_log(field: Declared) -> Column:
    """Return the time of a log as the cycles that it covers."""
    if field.kind == "numbers":
        return Column(name=field.name, kind="numbers", has_trend=False)
    span = field.limits[1] - field.limits[0] if field.limits else DAYS_PER_YEAR
    periods = tuple(one for one in _periods(field) if MIN_CYCLES * one <= span)
    return Column(name=field.name, kind="dates", has_trend=False, periods_days=periods)


def _label_code(fields: Sequence[Declared], wanted: LabelKind, data: Data) -> LabelCode:
    first = fields[0]
    if wanted == "multilabel":
        for field in fields:
            if not any(set() < set(map(name_key, field.categories)) <= pair for pair in _FLAGS):
                raise BadInput(
                    f"column {shown(field.name)}: a multilabel task needs the type boolean, or the "
                    "categories 0 and 1; declare that"
                )
        return LabelCode(kind="multilabel", num_outputs=len(fields), is_float=True)
    if wanted != "numbers" and len(fields) == 1 and first.categories:
        classes = tuple(map(int, first.categories)) if first.are_integers else first.categories
        return LabelCode(kind="classes", num_outputs=len(classes), classes=classes)
    if wanted == "classes":
        raise BadInput(
            f"column {shown(first.name)}: a classification needs one label with categories; list them in "
            "constraints.enum, or set task.kind = regression"
        )
    scalings = map(_label_scaling, fields)
    offsets = tuple(mean if data.standardise and is_narrow(mean, scale) else 0.0 for mean, scale in scalings)
    return LabelCode(
        kind="numbers", num_outputs=len(fields), is_float=True, offsets=offsets if any(offsets) else ()
    )


def _label_scaling(field: Declared) -> tuple[float, float]:
    """Return the centre and the scale of a label of a regression."""
    limits = field.limits if field.kind == "numbers" else None
    if field.are_integers:
        limits = min(map(int, field.categories)), max(map(int, field.categories))
    if limits is None:
        raise BadInput(
            f"column {shown(field.name)}: a regression needs numbers with constraints.minimum and "
            "constraints.maximum; add them, or set task.kind = classification"
        )
    low, high = limits
    centre, scale = SKEWED_LABEL if field.is_skewed else (0.5, 1 / RANGE_DEVIATIONS)
    return low + centre * (high - low), scale * (high - low) or 1.0


def _notes(dictionary: Dictionary, features: Sequence[Declared], data: Data) -> Iterator[str]:
    names = [*(one.name for one in features), *text_names(data)]
    yield f"features, as the dictionary declares them: {listed(names)}"
    for role, name in {"group": data.group, "time": data.time}.items():
        if not name and (declared := dictionary.with_role(role)):
            yield f"the dictionary has {shown(declared[0])} as the {role}, but data.{role} is not set"
    roles = list(map(dictionary.find, (data.group, data.test, data.time, *data.ignore, *text_names(data))))
    if unread := [one.name for one in dictionary.fields if one.kind == "other" and one not in roles]:
        yield f"not read, since the dictionary gives neither a range nor categories: {listed(unread)}"
