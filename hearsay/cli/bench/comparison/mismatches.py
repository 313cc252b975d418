"""Finds what two records have measured differently, although their cases have the same names."""

import shlex
from collections.abc import Iterator, Sequence

from hearsay.cli.bench.cases import Case
from hearsay.cli.bench.record import BenchRecord, CaseRecord


def mismatches(a: BenchRecord, b: BenchRecord, cases: Sequence[Case], names: tuple[str, str]) -> list[str]:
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
        said += _differs("num_parameters", in_a.num_parameters, in_b.num_parameters)
        said += _differs("uses_gpus", in_a.measurements[0].uses_gpus, in_b.measurements[0].uses_gpus)
        said += _lacks_corrections(names[0], in_a, in_b, has_script=bool(b.command))
        said += _lacks_corrections(names[1], in_b, in_a, has_script=bool(a.command))
    return list(dict.fromkeys(said))


def _differs(field: str, a: object, b: object) -> Iterator[str]:
    """Yield a warning if both values are known and differ."""
    if a is not None and b is not None and a != b:
        yield f"DIFFERENT {field}: {'none' if a == '' else a} in A, {'none' if b == '' else b} in B"


def _own_overrides(record: BenchRecord, other: BenchRecord) -> str:
    return shlex.join(override for override in record.overrides if override not in other.overrides)


def _lacks_corrections(name: str, case: CaseRecord, other: CaseRecord, *, has_script: bool) -> Iterator[str]:
    """Yield a warning if a case was timed without work that the other record counts."""
    if case.has_correction is not None or other.has_correction is None:
        return
    if other.has_correction or has_script:
        yield (
            f"{name}: release 0.5 and earlier left corrections and outer steps out of a round, so its rounds "
            f"seem shorter ({case.case})"
        )
