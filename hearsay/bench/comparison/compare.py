"""`hearsay bench compare`: finds the significant differences between two records."""

import shlex
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from statistics import median

from coordinator.results.models import Strict
from hearsay.bench.cases import Case
from hearsay.bench.comparison.welch import MIN_REPEATS, ratios_of, real
from hearsay.bench.record import BenchRecord, CaseRecord, Measurement, middle, read
from protocol.errors import BadInput
from protocol.wording import first_few

ROUND, MEMORY = "round", "memory"
QUANTITIES: dict[str, Callable[[Measurement], float | None]] = {
    ROUND: lambda m: m.all_devices.round.p50,
    "start-up": lambda m: m.startup_wall_s,
    "processor": lambda m: m.device_cpu_s,
    MEMORY: lambda m: m.device_pss_bytes,
}


class Difference(Strict):
    """One quantity of one case, in both records."""

    case: Case
    path: str
    """The measured path of the parameters; those of both records if they differ."""
    quantity: str
    a: float
    b: float
    """Medians over repeats, as measured: seconds or bytes."""
    ratio: float
    """b / a. Seconds are first divided by the baseline's round of the same repeat, if there is one."""
    low: float
    high: float
    """95 % interval of this ratio alone, not corrected for the number of differences."""
    p: float
    """p-value of this difference alone, not corrected for the number of differences."""
    real: bool
    """Whether the difference is significant, corrected for the number of differences."""
    where: str = ""
    """The stage whose median changed most, if the quantity is the round and the difference is significant."""
    is_noisy: bool = False
    """Whether it is a time without a baseline, and the rounds of its case varied too much between repeats."""


class Comparison(Strict):
    """The object that `hearsay bench compare --json` prints."""

    a: str
    b: str
    same_machine: bool
    same_versions: bool
    has_baseline: bool
    """Whether seconds were divided by a baseline; experiment files and scripts have none."""
    machines: tuple[str, str]
    repeats: tuple[int, int]
    """Repeats of the case that has fewest, in a and in b."""
    differences: tuple[Difference, ...]
    left_out: tuple[str, ...]
    """Cases that only one record has, or that have too few repeats."""
    warnings: tuple[str, ...]


def compare(file_a: Path, file_b: Path) -> Comparison:
    """Compare the cases that two files have in common; raises BadInput if there are none."""
    a, b = read(file_a), read(file_b)
    return compare_records(a, b, names=(str(file_a), str(file_b)))


def compare_records(a: BenchRecord, b: BenchRecord, *, names: tuple[str, str]) -> Comparison:
    """Compare two records; raises BadInput if they have nothing to compare."""
    name_a, name_b = names
    if (a.rounds, a.warmup_rounds) != (b.rounds, b.warmup_rounds):
        raise BadInput(
            f"{name_b}: {b.rounds} rounds per run after {b.warmup_rounds} of warm-up, but {name_a} has "
            f"{a.rounds} after {a.warmup_rounds}; measure one again with the same --rounds"
        )
    cases_a, cases_b = ({record.case: record for record in one.cases} for one in (a, b))
    common = [case for case in cases_a if case in cases_b]
    if not common or a.is_built_in != b.is_built_in:
        raise BadInput(
            f"{name_b}: no case in common with {name_a}, which has {first_few(cases_a, 1)}; measure one "
            "again with the other's options, and make the change with --set"
        )
    values = {
        (case, quantity): (_repeats(a, cases_a[case], quantity), _repeats(b, cases_b[case], quantity))
        for case in common
        for quantity in QUANTITIES
    }
    enough = [case for case in common if min(map(len, values[case, ROUND])) >= MIN_REPEATS]
    if not enough:
        raise BadInput(f"{name_a} and {name_b}: no case has repeats in both; measure with --repeats 3")
    pairs = {key: pair for key, pair in values.items() if key[0] in enough and all(pair)}
    ratios = ratios_of(pairs.values())
    verdicts = real([ratio.p for ratio in ratios])
    # Without a baseline, a change of the load between the two measurements looks like a real difference.
    noisy = {record.case for record in (*a.noisy_cases, *b.noisy_cases)}
    differences = [
        Difference(
            case=case,
            path=" / ".join(dict.fromkeys(one[case].labelled.way for one in (cases_a, cases_b))),
            quantity=quantity,
            a=middle(cases_a[case], QUANTITIES[quantity]),
            b=middle(cases_b[case], QUANTITIES[quantity]),
            **vars(ratio),
            real=verdict,
            where=_where(cases_a[case], cases_b[case]) if verdict and quantity == ROUND else "",
            is_noisy=case in noisy and quantity != MEMORY,
        )
        for (case, quantity), ratio, verdict in zip(pairs, ratios, verdicts, strict=True)
    ]
    left_out = [str(one.labelled) for case, one in (cases_a | cases_b).items() if case not in enough]
    where_a, where_b = a.environment, b.environment
    return Comparison(
        a=name_a,
        b=name_b,
        same_machine=(where_a.machine, where_a.memory_bytes) == (where_b.machine, where_b.memory_bytes),
        same_versions=where_a.versions == where_b.versions,
        has_baseline=a.is_built_in,
        machines=(where_a.machine, where_b.machine),
        repeats=(
            min(len(values[case, ROUND][0]) for case in enough),
            min(len(values[case, ROUND][1]) for case in enough),
        ),
        differences=tuple(differences),
        left_out=tuple(left_out),
        warnings=(
            *mismatches(a, b, enough),
            *(f"{name}: {said}" for name, one in ((name_a, a), (name_b, b)) for said in one.warnings),
        ),
    )


def _repeats(record: BenchRecord, case: CaseRecord, quantity: str) -> list[float]:
    """Return the quantity in each repeat that has a baseline, seconds as multiples of the baseline's round.

    The division removes the effect of a machine that is slower for some minutes. Empty if the quantity was
    not measured, as for devices on other hosts. An experiment file has no baseline, and keeps its seconds.
    """
    limits, number = record.limits_of(case.case), QUANTITIES[quantity]
    if not record.is_built_in:
        return [value for measurement in case.measurements if (value := number(measurement)) is not None]
    return [
        value / (1 if quantity == MEMORY else limits[measurement.repeat].baseline_wall_s)
        for measurement in case.measurements
        if measurement.repeat in limits and (value := number(measurement)) is not None
    ]


def _where(a: CaseRecord, b: CaseRecord) -> str:
    """Return the stage whose median changed most, with its duration in both records."""
    moved = {}
    stages_a, stages_b = (case.measurements[0].all_devices.stages for case in (a, b))
    for stage in (name for name in stages_a if name in stages_b):  # earlier versions had fewer
        before, after = (
            median(m.all_devices.stages[stage].p50 for m in case.measurements) for case in (a, b)
        )
        moved[stage] = (abs(after - before), before, after)
    stage = max(moved, key=lambda name: moved[name][0])
    _, before, after = moved[stage]
    return f"{stage}: {1e3 * before:.3g} to {1e3 * after:.3g} ms"


def mismatches(a: BenchRecord, b: BenchRecord, cases: Sequence[Case]) -> list[str]:
    """Return a warning for each mismatch in the records, or in these cases, which both have."""
    said = [
        *_differs("command", shlex.join(a.command), shlex.join(b.command)),
        *_differs("base_image", a.base_image, b.base_image),
        *_differs("overrides", _own_overrides(a, b), _own_overrides(b, a)),
    ]
    cases_a, cases_b = ({record.case: record for record in one.cases} for one in (a, b))
    for case in cases:
        in_a = cases_a[case]
        in_b = cases_b[case]
        said += _differs("path", in_a.labelled.transport, in_b.labelled.transport)
        said += _differs("num_parameters", in_a.num_parameters, in_b.num_parameters)
        said += _differs("uses_gpus", in_a.measurements[0].uses_gpus, in_b.measurements[0].uses_gpus)
    return list(dict.fromkeys(said))


def _differs(field: str, a: object, b: object) -> Iterator[str]:
    """Yield a warning if both values are known and differ."""
    if a is not None and b is not None and a != b:
        yield f"DIFFERENT {field}: {'none' if a == '' else a} in A, {'none' if b == '' else b} in B"


def _own_overrides(record: BenchRecord, other: BenchRecord) -> str:
    return shlex.join(override for override in record.overrides if override not in other.overrides)
