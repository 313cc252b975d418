"""The table that `hearsay bench compare` prints."""

from rich.markup import escape
from rich.table import Table

from coordinator.results.summary.table_parts import left_table
from hearsay.bench.comparison.compare import MEMORY, ROUND, Comparison, Difference
from hearsay.bench.comparison.welch import CONFIDENCE, FALSE_DISCOVERY_RATE


def comparison_table(comparison: Comparison) -> Table:
    """Return a table with the round of each case, and all other significant differences."""
    table = left_table(title=f"A {comparison.a}\nB {comparison.b}")
    for name in ("devices", "params", "transport", "radio", "quantity", "A", "B"):
        table.add_column(name, justify="right" if name in ("devices", "A", "B") else "left")
    table.add_column("B / A", justify="right")
    table.add_column(f"{CONFIDENCE:.0%} interval")
    table.add_column("")
    for found in comparison.differences:
        if found.quantity == ROUND or found.real:
            case = found.case
            table.add_row(
                str(case.devices),
                escape(f"{case.params} {case.method}".strip()),
                found.path,
                case.radio,
                found.quantity,
                _amount(found, found.a),
                _amount(found, found.b),
                f"{found.ratio:.3f}",
                f"{found.low:.3f} to {found.high:.3f}",
                _verdict(found),
            )
    table.caption = escape("\n".join(_captions(comparison)))
    return table


def _captions(comparison: Comparison) -> list[str]:
    m, num_real = len(comparison.differences), sum(found.real for found in comparison.differences)
    n_a, n_b = comparison.repeats
    lines = [
        f"{num_real} of {m} differences are significant: Welch's test on logarithms over {n_a} and "
        f"{n_b} repeats, false discovery rate at most {FALSE_DISCOVERY_RATE:.0%} (Benjamini and Hochberg)",
        "B / A: seconds are divided by the baseline of their repeat, which removes the speed of the machine; "
        "bytes are not. A, B: medians as measured"
        if comparison.has_baseline
        else "B / A: as measured. A file or a script has no baseline, so other load on the machine matters",
    ]
    if not comparison.same_machine:
        lines.append(f"DIFFERENT MACHINES: A {comparison.machines[0]}; B {comparison.machines[1]}")
    if not comparison.same_versions:
        lines.append("different software versions, see the files")
    if comparison.left_out:
        lines.append(f"left out, since not in both files or not repeated: {'; '.join(comparison.left_out)}")
    return [*lines, *comparison.warnings]


def _amount(found: Difference, value: float) -> str:
    return f"{value / 1e6:.1f} MB" if found.quantity == MEMORY else f"{1e3 * value:.4g} ms"


def _verdict(found: Difference) -> str:
    if not found.real:
        return "not significant"
    more, less = ("larger", "smaller") if found.quantity == MEMORY else ("slower", "faster")
    where = f" ({found.where})" if found.where else ""
    doubt = ", but NOISY" if found.is_noisy else ""
    return f"B is {more if found.ratio > 1 else less}{where}{doubt}"
