"""Checks the tables of the examples `p1` and `p2` against their exported devices, with no code of Hearsay."""

import csv
import re
from collections import defaultdict
from statistics import fmean, stdev

from scipy.stats import t

OVER_DEVICES = {"accuracy": fmean, "joules": sum, "joules_tx": sum, "air_s": max}
DIFFERENCE = r"\ensuremath{\Delta} "


def check_table(folder, words):
    """Assert that the table of a `hearsay table` command has the rounded means and 95 % intervals.

    Returns the exact ones by row and column.
    """
    sweep, *others = words[2:]
    options = dict(zip(others[::2], others[1::2], strict=True))
    results = _exported(folder / sweep / "devices.csv", options["--x"], options.get("--y", "accuracy"))
    exact = {cell: _interval(list(by_seed.values())) for cell, by_seed in results.items()}
    for (variant, x), by_seed in results.items():
        if options.get("--against", variant) != variant:
            baseline = results[options["--against"], x]
            exact[DIFFERENCE + variant, x] = _interval([by_seed[seed] - baseline[seed] for seed in by_seed])
    printed = _printed(folder / options["--out"])
    assert printed.keys() == exact.keys()
    for cell, texts in printed.items():
        for text, number in zip(texts, exact[cell], strict=True):
            decimals = len(text.partition(".")[2])
            assert abs(float(text) - number) <= 0.5001 * 10**-decimals, (cell, text, number)
    return exact


def _exported(file, x, y):
    """Return the result of each seed, by variant and value of x."""
    values = defaultdict(lambda: defaultdict(list))
    for row in csv.DictReader(file.read_text().splitlines()):
        values[row["variant"], float(row[x])][row["seed"]].append(float(row[y]))
    return {
        cell: {seed: OVER_DEVICES[y](devices) for seed, devices in by_seed.items()}
        for cell, by_seed in values.items()
    }


def _interval(values):
    return fmean(values), t.ppf(0.975, len(values) - 1) * stdev(values) / len(values) ** 0.5


def _printed(file):
    """Return the texts of the mean and the interval, by row and column."""
    lines = [line.removesuffix(r" \\") for line in file.read_text().splitlines() if line.endswith(r"\\")]
    _, head, *rows = (line.split(" & ") for line in lines)
    return {
        (row[0], float(x)): re.sub(r"\$\^\\dagger\$|\$", "", text).split(r" \pm ")
        for row in rows
        for x, text in zip(head[1:], row[1:], strict=True)
        if x != "Candidates"
    }
