"""Checks the LaTeX table of the example `paper` against its exported rounds, with no code of Hearsay."""

import csv
from collections import defaultdict
from statistics import fmean, stdev


def check_table(folder):
    """Assert that each cell of snr.tex is the rounded mean and standard deviation; return the exact ones."""
    exact = _exported_cells(folder / "runs/snr/rounds.csv")
    printed = _printed_cells(folder / "snr.tex")
    assert printed.keys() == exact.keys()
    for cell, texts in printed.items():
        decimals = len(texts[0].partition(".")[2])
        assert decimals >= 3, cell
        for text, number in zip(texts, exact[cell], strict=True):
            assert abs(float(text) - number) <= 0.5001 * 10**-decimals, (cell, text, number)
    return exact


def _exported_cells(file):
    """Return the mean and standard deviation over seeds of the final accuracy, by variant and SNR."""
    rows = list(csv.DictReader(file.read_text().splitlines()))
    last_round = max(int(row["round"]) for row in rows)
    accuracies = defaultdict(lambda: defaultdict(list))
    for row in rows:
        if int(row["round"]) == last_round:
            accuracies[row["variant"], float(row["radio.snr_db"])][row["seed"]].append(float(row["accuracy"]))
    means = {cell: [fmean(devices) for devices in by_seed.values()] for cell, by_seed in accuracies.items()}
    return {cell: (fmean(seeds), stdev(seeds)) for cell, seeds in means.items()}


def _printed_cells(file):
    """Return the texts of the mean and the standard deviation, by variant and SNR."""
    lines = [line.removesuffix(r" \\") for line in file.read_text().splitlines() if line.endswith(r"\\")]
    _, (_, _, *snrs), *rows = (line.split(" & ") for line in lines)
    return {
        (variant, float(snr)): text.removesuffix(r"$^\dagger$").replace("$", "").split(r" \pm ")
        for variant, _, *texts in rows
        for snr, text in zip(snrs, texts, strict=True)
    }
