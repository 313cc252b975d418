"""How the columns of a table become features: it follows from counts and sums of each site."""
# See docs/decisions/data.md#tables

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from math import hypot, sqrt
from typing import Annotated, Literal, TypeAlias

from pydantic import FailFast, Field, FiniteFloat, NonNegativeInt, PositiveInt

from protocol.data.encoder import NUM_HASHES, is_encoded
from protocol.data.precision import Moments, needs_float64, pooled
from protocol.data.record import Record
from protocol.data.spelling import (
    as_setting,
    list_pattern,
    listed,
    match_names,
    name_key,
    shown,
    usual_spellings,
)
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data

ColumnKind: TypeAlias = Literal["numbers", "dates", "categories", "hashed", "unused"]

MAX_COLUMNS = 2_000_000
MAX_CATEGORIES = 10_000
DAYS_PER_YEAR = 365.2425
FEW_CELLS = 20
MIN_CYCLES = 1.5
"""The periods of a cycle that a log must span. With fewer, the cycle only tells a model when a row was."""
UNIT_FACTOR = 5
MIN_UNLIKE_FEATURES = 3
"""Another unit changes several features of an encoder. Fewer may differ just as the sites' classes do."""
CENTRED_STANDARD_ERRORS = 2.5


class ColumnCounts(Record):
    """Counts and sums of one column over the training rows of one site; dates count days since 1970."""

    name: str
    kind: ColumnKind
    num_filled: NonNegativeInt = 0
    num_missing: NonNegativeInt = 0
    is_binary: bool = False
    """Whether all filled cells are 0 or 1."""
    total: FiniteFloat = 0.0
    squares: Annotated[FiniteFloat, Field(ge=0)] = 0.0
    """Sum of squared distances from the site's mean; plain squares would cancel for large numbers."""
    unrounded: Moments | None = None
    """`total` and `squares` are those of numbers as float32; these are given if that may lose too much."""
    has_clock: bool = False
    """Whether dates have a time of day."""
    date_format: str = ""
    unit: str = ""
    categories: Annotated[tuple[tuple[str, PositiveInt], ...], FailFast()] = ()
    """Cells with each text, apart from what looks like identifiers or free text."""
    is_withheld: bool = False
    """Whether the site has numbers or dates whose statistics it does not send."""
    is_rare: bool = False
    """Whether it withholds numbers only because their statistics would describe too few rows."""

    def withheld(self) -> "ColumnCounts":
        """Return the counts without anything about the column's values."""
        if self.kind == "categories":
            return self.model_copy(update={"categories": ()})
        return ColumnCounts(name=self.name, kind=self.kind, is_withheld=True)

    def without_rare(self, min_rows: int) -> "ColumnCounts":
        """Return the counts without categories of fewer than `min_rows` rows, or `self` if none is rare."""
        frequent = tuple((text, size) for text, size in self.categories if size >= min_rows)
        return self if frequent == self.categories else self.model_copy(update={"categories": frequent})

    @property
    def is_empty(self) -> bool:
        """Whether all cells are missing."""
        return not (self.num_filled or self.is_withheld)

    @property
    def moments(self) -> Moments:
        """The most exact moments that are known of a column with filled cells."""
        return self.unrounded or Moments(mean=self.total / self.num_filled, squares=self.squares)


class Column(Record):
    """How a column becomes features."""

    name: str
    kind: ColumnKind
    fill: float = 0.0
    """What stands for a missing number or date."""
    mean: float = 0.0
    deviation: float = 1.0
    """A number x becomes (x - mean) / deviation."""
    is_float64: bool = False
    """Whether x keeps all its digits until then; otherwise it is rounded to float32 first."""
    limits: tuple[float, float] | None = None
    """A range, of a data dictionary or around clamped statistics. An x outside it becomes the nearer end."""
    log_unit: float = 0.0
    """If positive, x then becomes log(1 + (x - limits[0]) / log_unit), to which the entries above refer."""
    periods_days: Annotated[tuple[float, ...], FailFast()] = ()
    """A date also gives a sine and a cosine of each period."""
    has_trend: bool = True
    """Whether x itself is a feature. The time of a log is not, since later rows lie beyond all known ones."""
    date_format: str = ""
    """How the training rows wrote dates: it decides on 01/02/2024 in a prediction."""
    unit: str = ""
    """What the training rows wrote beside numbers, such as kg; rows with another unit are refused."""
    categories: Annotated[tuple[str, ...], FailFast()] = ()
    """Each has a feature that is 0 or 1; all are 0 for a missing or unknown text."""

    @property
    def num_features(self) -> int:
        """Number of features that the column gives."""
        if self.kind in ("numbers", "dates"):
            return self.has_trend + 2 * len(self.periods_days)
        return NUM_HASHES if self.kind == "hashed" else len(self.categories)


def agree_on_columns(
    sites: Sequence[Sequence[ColumnCounts]],
    data: Data,
    devices: Sequence[int] = (),
) -> tuple[tuple[Column, ...], list[str], list[str]]:
    """Return the columns in the order of the first site, notes on what became of them, and warnings.

    devices: the number of each site in messages; by default 0, 1, and so on.
    Raises BadInput that names all columns on which sites cannot agree.
    """
    devices = devices or range(len(sites))
    aligned = _aligned(list(_padded(sites)), devices, data.file)
    if faults := {counts[0].name: fault for counts in aligned if (fault := _conflict(counts, devices))}:
        raise BadInput(
            f"{data.file}: {'; '.join(list(faults.values())[:20])}; list the markers of missing values in "
            f"data.missing, or set data.categories or data.ignore = {as_setting(faults)}"
        )
    if units := [fault for counts in aligned if (fault := _unlike_units(counts, devices))]:
        raise BadInput(f"{data.file}: {'; '.join(units[:20])}; use one unit in a column, or data.ignore")
    columns = _with_steady_tails([_column(counts, data) for counts in aligned], aligned)
    columns = _without_trend(columns, aligned, data.time)
    if large := [column.name for column in columns if column.num_features > MAX_CATEGORIES]:
        raise BadInput(
            f"{data.file}: a column may have {MAX_CATEGORIES:,} categories across all devices; set "
            f"data.ignore = {as_setting(large)}"
        )
    if columns and not any(column.num_features for column in columns):
        raise BadInput(
            f"{data.file}: no column yields a feature; empty, identifiers or free text: "
            f"{listed(column.name for column in columns)}; name categories in data.categories, or texts in "
            'data.text with data.encoder = "hashing"'
        )
    pairs = list(zip(columns, aligned, strict=True))
    return columns, list(_notes(pairs, data)), list(_warnings(pairs, data, devices))


def _padded(sites: Sequence[Sequence[ColumnCounts]]) -> Iterator[Sequence[ColumnCounts]]:
    """Yield the counts of each site, with empty columns for the positions in lists that only others have."""
    names = dict.fromkeys(one.name for site in sites for one in site)
    keys = {name: (list_pattern(name), *map(int, re.findall(r"\[(\d{1,9})\]", name))) for name in names}
    elements = {key: name for name, key in keys.items() if key[0]}
    for site in sites:
        own = {keys[one.name] for one in site}
        order = {keys[one.name][0] or one.name: k for k, one in enumerate(site)}
        lacking = [name for key, name in elements.items() if key[0] in order and key not in own]
        num_rows = sum(one.num_filled + one.num_missing for one in site[:1])
        padded = [*site, *(ColumnCounts(name=name, kind="numbers", num_missing=num_rows) for name in lacking)]
        if lacking:  # in row-major order, so that a custom model can restore the shape
            padded.sort(key=lambda one: (order[keys[one.name][0] or one.name], keys[one.name]))
        yield padded


def _with_steady_tails(columns: list[Column], aligned: list[list[ColumnCounts]]) -> tuple[Column, ...]:
    """Scale positions that few lists reach like earlier ones; two close values would magnify all others."""
    earlier: dict[str, tuple[int, float]] = {}
    for k, (column, counts) in enumerate(zip(columns, aligned, strict=True)):
        if column.kind == "numbers" and (pattern := list_pattern(column.name)):
            number, (most, widest) = sum(one.num_filled for one in counts), earlier.get(pattern, (0, 0.0))
            if number < min(FEW_CELLS, most / 2):
                columns[k] = column.model_copy(update={"deviation": max(widest, column.deviation)})
            earlier[pattern] = max(most, number), max(widest, column.deviation)
    return tuple(columns)


def _without_trend(
    columns: Sequence[Column], aligned: Sequence[Sequence[ColumnCounts]], time: str
) -> tuple[Column, ...]:
    """Keep only the covered cycles of a log's time, and of the dates that advance with it."""
    changed = list(columns)
    for place in match_names([time], [column.name for column in columns]).values():
        clock = columns[place]
        for k, (column, counts) in enumerate(zip(columns, aligned, strict=True)):
            distance = hypot(column.mean - clock.mean, column.deviation - clock.deviation)
            advances = column.kind == clock.kind == "dates" and distance < clock.deviation / 2
            if k == place or advances:
                # Evenly spaced times span sqrt(12) standard deviations.
                spans = [sqrt(12 * one.squares / one.num_filled) for one in counts if one.num_filled]
                periods = tuple(one for one in column.periods_days if MIN_CYCLES * one <= max(spans))
                changed[k] = column.model_copy(update={"has_trend": False, "periods_days": periods})
    return tuple(changed)


def with_limits(column: Column, max_deviations: float) -> Column:
    """Return a numeric or date column set to clip at `max_deviations` standard deviations from its mean.

    Other columns, and columns that already have limits, are returned unchanged.
    """
    if column.kind not in ("numbers", "dates") or column.limits:
        return column
    reach = max_deviations * column.deviation
    return column.model_copy(update={"limits": (column.mean - reach, column.mean + reach)})


def is_tail(counts: ColumnCounts) -> bool:
    """Return whether a column is a position that most lists do not reach, so that other files may lack it."""
    return counts.num_filled <= counts.num_missing and bool(list_pattern(counts.name))


def require_same_names(names: Mapping[int, Sequence[str]], file: str) -> None:
    """Raise BadInput unless all devices have the same columns; the names are by device."""
    devices = sorted(names)
    sites = [[ColumnCounts(name=name, kind="unused") for name in names[device]] for device in devices]
    if sites:
        _aligned(sites, devices, file)


def _aligned(
    sites: Sequence[Sequence[ColumnCounts]], devices: Sequence[int], file: str
) -> list[list[ColumnCounts]]:
    """Return, for each column, the counts of all sites."""
    names = [counts.name for counts in sites[0]]
    aligned: list[list[ColumnCounts]] = [[] for _ in names]
    lacking: dict[str, int] = {}
    for device, site in zip(devices, sites, strict=True):
        places = match_names(names, [counts.name for counts in site])
        for name, column in zip(names, aligned, strict=True):
            if name in places:
                column.append(site[places[name]])
            else:
                lacking.setdefault(name, device)
        for place in sorted(set(range(len(site))) - set(places.values())):
            lacking.setdefault(site[place].name, devices[0])
    if lacking:
        faults = listed(f"device {device} has no column {name}" for name, device in lacking.items())
        raise BadInput(
            f"{file}: {faults}; use the same column names on all devices, or set data.ignore = "
            f"{as_setting(lacking)}"
        )
    return aligned


def _conflict(counts: Sequence[ColumnCounts], devices: Sequence[int]) -> str:
    found = {one.kind: devices[k] for k, one in reversed(list(enumerate(counts))) if one.num_filled}
    kinds = " and ".join(f"{kind} at device {device}" for kind, device in sorted(found.items()))
    return f"column {shown(counts[0].name)} has {kinds}" if len(found) > 1 else ""


def _unlike_units(counts: Sequence[ColumnCounts], devices: Sequence[int]) -> str:
    found = {one.unit: devices[k] for k, one in enumerate(counts) if one.unit}
    units = " and ".join(f"in {shown(unit)} at device {device}" for unit, device in found.items())
    return f"column {shown(counts[0].name)} is {units}" if len(found) > 1 else ""


def _column(counts: Sequence[ColumnCounts], data: Data) -> Column:
    name, filled = counts[0].name, [one for one in counts if one.num_filled]
    number = sum(one.num_filled for one in filled)
    if not filled:
        return _without_scale(counts, data)
    if filled[0].kind == "hashed":
        return Column(name=name, kind="hashed")
    if filled[0].kind == "categories":
        texts = _texts(filled)
        if texts.total() < number / 2:
            return Column(name=name, kind="unused")
        usual = usual_spellings(texts, match_case=data.match_case)
        return Column(name=name, kind="categories", categories=tuple(usual[key] for key in sorted(usual)))
    # The update of Chan, Golub and LeVeque, as in scikit-learn's StandardScaler.partial_fit.
    mean = sum(one.total for one in filled) / number
    shifts = [(one, one.total / one.num_filled - mean) for one in filled]
    deviation = sqrt(sum(one.squares + one.num_filled * shift * shift for one, shift in shifts) / number)
    if not deviation and any(one.is_withheld for one in counts):  # their values may be of any size
        return _without_scale(counts, data)
    deviation = deviation or 1
    if filled[0].kind == "numbers":
        exact = _unrounded(filled) if data.standardise else None
        mean, deviation = exact or (mean, deviation)
        centre, scale = (mean, deviation) if data.standardise else (0, 1)
        unit = max(one.unit for one in counts)
        return Column(
            name=name,
            kind="numbers",
            fill=mean,
            mean=centre,
            deviation=scale,
            is_float64=bool(exact),
            unit=unit,
        )
    formats = {one.date_format for one in filled}
    return Column(
        name=name,
        kind="dates",
        fill=mean,
        mean=mean,
        deviation=deviation if deviation > 1e-9 else 1,  # of equal dates, only rounding is left
        periods_days=(DAYS_PER_YEAR, 7, 1) if any(one.has_clock for one in filled) else (DAYS_PER_YEAR, 7),
        date_format=formats.pop() if len(formats) == 1 else "",
    )


def _without_scale(counts: Sequence[ColumnCounts], data: Data) -> Column:
    """Return the encoding of a column for which no site has sent a standard deviation.

    Withheld numbers are clipped to [-1, 1] instead of dropped, so that a rare 0/1 flag can be learned.
    """
    name = counts[0].name
    if not any(one.is_rare for one in counts):
        return Column(name=name, kind="unused")
    unit = max(one.unit for one in counts)
    return Column(name=name, kind="numbers", limits=(-1, 1) if data.standardise else None, unit=unit)


def _unrounded(filled: Sequence[ColumnCounts]) -> tuple[float, float] | None:
    """Return mean and deviation of numbers that float32 would blur; None for all others."""
    if not any(one.unrounded for one in filled):
        return None
    mean, deviation = pooled([(one.num_filled, one.moments) for one in filled])
    return (mean, deviation) if deviation and needs_float64(mean, deviation) else None


def _texts(counts: Sequence[ColumnCounts]) -> Counter[str]:
    texts = Counter[str]()
    for one in counts:
        texts.update(dict(one.categories))
    return texts


def _notes(pairs: Sequence[tuple[Column, Sequence[ColumnCounts]]], data: Data) -> Iterator[str]:
    titles = {
        "numbers": "numbers, standardised" if data.standardise else "numbers",
        "categories": "categories, one-hot",
        "hashed": "texts, as hashed character n-grams",
        "dates": "dates, as time and cycles of the calendar",
    }
    for kind, title in titles.items():
        of_kind = [column for column, _ in pairs if column.kind == kind and column.has_trend]
        of_kind = [column for column in of_kind if not is_encoded(column.name, data)]
        if names := [one.name + (f" ({one.num_features})" if one.categories else "") for one in of_kind]:
            yield f"{title}: {listed(names)}"
    for column in (column for column, _ in pairs if not column.has_trend):
        cycles = [{1: "day", 7: "week"}.get(round(period), "year") for period in column.periods_days]
        use = f"only as cycles ({listed(cycles)})" if cycles else "not as a feature"
        yield f"time of a log, {use}: {shown(column.name)}"
    gaps = [(column, sum(one.num_missing for one in counts)) for column, counts in pairs]
    for kinds, title in (("numbers", "dates"), "filled with the mean"), (("categories",), "in no category"):
        if names := [f"{one.name} ({number:,})" for one, number in gaps if number and one.kind in kinds]:
            yield f"missing values in training rows, {title}: {listed(names)}"
    if empty := [column.name for column, counts in pairs if all(one.is_empty for one in counts)]:
        yield f"left out, since empty: {listed(empty)}"
    unused = [(column.name, counts) for column, counts in pairs if column.kind == "unused"]
    if withheld := [name for name, counts in unused if any(one.is_withheld for one in counts)]:
        yield f"left out, since no device sends their statistics: {listed(withheld)}"


def are_unlike(counts: Sequence[ColumnCounts]) -> bool:
    """Say whether two files seem to write a column differently: in g and kg, as 30% and 30, as M and male."""
    sites = [one for one in counts if one.num_filled >= FEW_CELLS]
    shares = [abs(one.total) / one.num_filled for one in sites if one.unit == "%"]
    if shares and any(abs(one.total) / one.num_filled > max(1, 10 * max(shares)) for one in sites):
        return True
    if len(numbers := [one for one in sites if one.kind == "numbers" and one.moments.squares]) > 1:
        spans = [(one.moments.mean, 3 * sqrt(one.moments.squares / one.num_filled)) for one in numbers]
        return max(mean - reach for mean, reach in spans) > min(mean + reach for mean, reach in spans)
    texts = [{name_key(text) for text, _ in one.categories} for one in sites if len(one.categories) > 1]
    return any(one.isdisjoint(texts[0]) for one in texts)


def _unlike_scales(counts: Sequence[ColumnCounts], devices: Sequence[int]) -> str:
    """Name two devices at which the deviation, size and mean of numbers all differ as by another unit.

    The values of a skewed column may still seem to overlap. A few extreme values at one site, unlike a unit,
    raise its mean less than its deviation. Zeros and ones have no unit.
    """
    sites = {
        device: one
        for one, device in zip(counts, devices, strict=True)
        if one.kind == "numbers" and one.num_filled >= FEW_CELLS and one.moments.squares and not one.is_binary
    }
    if not sites:
        return ""
    order = sorted(sites, key=lambda device: root_mean_square(sites[device]))
    small, large = sites[order[0]], sites[order[-1]]
    narrow, wide = (sqrt(one.moments.squares / one.num_filled) for one in (small, large))
    factor = root_mean_square(large) / root_mean_square(small)
    is_centred = abs(small.moments.mean) < CENTRED_STANDARD_ERRORS * narrow / sqrt(small.num_filled)
    means_differ = is_centred or abs(large.moments.mean) >= UNIT_FACTOR * abs(small.moments.mean)
    if min(factor, wide / narrow) < UNIT_FACTOR or not means_differ:
        return ""
    return f"{small.name} ({factor:,.0f} times as large at device {order[-1]} as at device {order[0]})"


def root_mean_square(counts: ColumnCounts) -> float:
    """Return the root mean square of a column's numbers."""
    return hypot(counts.moments.mean, sqrt(counts.moments.squares / counts.num_filled))


def _warnings(
    pairs: Sequence[tuple[Column, Sequence[ColumnCounts]]], data: Data, devices: Sequence[int]
) -> Iterator[str]:
    unused, rare, merged, empty = [], [], [], []
    for column, counts in pairs:
        number = sum(one.num_filled for one in counts)
        if column.kind == "unused":
            is_withheld = any(one.is_withheld for one in counts)
            unused += [column.name] if number and not is_withheld else []
            continue
        empty += [
            f"{column.name} at device {devices[k]}"
            for k, one in enumerate(counts)
            if one.is_empty and not all(map(is_tail, counts))
        ]
        if column.kind == "categories":
            texts = _texts(counts)
            if texts.total() < number:
                rare.append(f"{column.name} ({number - texts.total():,} cells)")
            if len({name_key(text, match_case=True) for text in texts}) > column.num_features:
                merged.append(column.name)
    features = [counts for column, counts in pairs if is_encoded(column.name, data)]
    if sum(bool(are_unlike(one) or _unlike_scales(one, devices)) for one in features) < MIN_UNLIKE_FEATURES:
        pairs = [(column, counts) for column, counts in pairs if not is_encoded(column.name, data)]
    if unlike := [column.name for column, counts in pairs if are_unlike(counts)]:
        yield f"the devices' values do not overlap in: {listed(unlike)}; check their units and spellings"
    overlapping = [counts for column, counts in pairs if column.name not in unlike]
    if scales := [found for counts in overlapping if (found := _unlike_scales(counts, devices))]:
        yield f"the devices' numbers differ in scale: {listed(scales)}; check their units and missing values"
    if unscaled := [column.name for column, _ in pairs if column.limits]:
        yield (
            f"clipped to [-1, 1], since no site has enough rows that vary to scale them: {listed(unscaled)}; "
            "declare their ranges in a data dictionary"
        )
    if unused:
        yield (
            f"left out as identifiers or free text: {listed(unused)}; list a column in data.categories to "
            "use it anyway"
        )
    if rare:
        yield (
            f"rare or long texts get no category of their own: {listed(rare)}; list a column in "
            "data.categories to keep all its values, except those that a site has in only a few rows"
        )
    if merged:
        yield f"texts that differ in case are one category: {listed(merged)}; see data.match_case"
    if empty:
        yield f"all cells are missing: {listed(empty)}"
