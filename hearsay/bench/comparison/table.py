"""The table that `hearsay bench compare` prints."""

from rich.table import Table

from coordinator.results.summary.table_parts import left_table
from hearsay.bench.comparison.compare import MEMORY, ROUND, Comparison, Difference
from hearsay.bench.comparison.welch import CONFIDENCE, FALSE_DISCOVERY_RATE
from hearsay.bench.table import TEXT_COLUMNS, case_cells, filled
from hearsay.terminal.console import open_console
from hearsay.terminal.wide_tables import fitted

_INTERVAL = f"{CONFIDENCE:.0%} interval"


def print_comparison(comparison: Comparison) -> None:
    """Print the table of a comparison; each part of a table that is too wide names case and quantity."""
    console = open_console()
    console.width = max(console.width, 0 if console.is_terminal else 160)
    console.print(*fitted(comparison_table(comparison), console.width, num_keys=5))


def comparison_table(comparison: Comparison) -> Table:
    """Return a table with the round of each case, and all other significant differences."""
    table = left_table(title=f"A {comparison.a}\nB {comparison.b}", caption="\n".join(_captions(comparison)))
    rows = [
        {
            **case_cells(found.case, found.path),
            "quantity": found.quantity,
            "A": _amount(found, found.a),
            "B": _amount(found, found.b),
            "B / A": f"{found.ratio:.3f}",
            _INTERVAL: f"{found.low:.3f} to {found.high:.3f}",
            "": _verdict(found),
        }
        for found in comparison.differences
        if found.quantity == ROUND or found.real
    ]
    return filled(table, rows, left=(*TEXT_COLUMNS, "quantity", _INTERVAL, ""))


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
