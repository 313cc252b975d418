"""Devices learn over two public traces; docs/developers/simulation.md has these experiments."""

import csv
import gzip
import json
from collections import Counter, defaultdict
from datetime import datetime

import numpy as np
import pytest

from tests.support.runs import events
from tests.support.traces import public_trace

pytestmark = [pytest.mark.release, pytest.mark.processes]

LEARNING = """
[data]
partition = "dirichlet"
dirichlet_alpha = 0.5
min_samples_per_device = 2
[model]
kind = "mlp"
hidden = [16]
[training]
learning_rate = 0.2
evaluate_every = 0
[resources]
devices_per_process = 100
[runtime]
liveness_wall_s = 300
join_wall_s = 300
"""
HOURS = 24


def run(shell, folder, text, *options):
    (folder / "e.toml").write_text(text + LEARNING)
    options += ("--no-figure", "--json", "--out", folder / "run")
    code, stdout, stderr = shell("run", folder / "e.toml", *options)
    assert code == 0, stderr
    return json.loads(stdout)


def hourly_ratios(file):
    """Read the trace by brute force: senders took turns, and came back to a channel after 2.5 hours."""
    with gzip.open(file, "rt") as lines:
        next(lines)
        rows = list(csv.DictReader(lines))
    begin, visits, ways = datetime.fromisoformat(rows[0]["datetime"]), defaultdict(list), set()
    for row in rows:
        at_s = (datetime.fromisoformat(row["datetime"]) - begin).total_seconds()
        own = visits[int(row["src"]), row["channel"]]
        if not own or at_s > own[-1][0] + 3600:
            own.append((at_s, {}))
        own[-1][1][int(row["dst"])] = float(row["pdr"])
        ways.add((int(row["src"]), int(row["dst"])))
    ratios, moments_s = defaultdict(float), np.arange(5, HOURS * 3600, 10)
    for (src, _), own in visits.items():
        newest = np.maximum(np.searchsorted([at_s for at_s, _ in own], moments_s) - 1, 0)
        for dst in (dst for sender, dst in ways if sender == src and (dst, src) in ways):
            heard = np.array([heard.get(dst, 0.0) for _, heard in own])
            ratios[src, dst] += heard[newest].reshape(HOURS, -1).mean(axis=1) / 16
    return ratios


def test_fifty_devices_in_grenoble(shell, tmp_path):
    file = public_trace("grenoble.k7.gz")
    text = f'devices = 50\nrounds = {HOURS}\n[trace]\nlinks = "{file}"\nround_s = 3600\n'
    summary = run(shell, tmp_path, text + "[codec]\npacket_bytes = 100\n")
    assert summary["accuracy_mean"] > 0.75
    sent, failed = Counter(), Counter()
    for report in events(tmp_path / "run", "report"):
        for other, link in report["links"].items():
            sent[report["device"], int(other)] += link["packets_sent"]
            failed[int(other), report["device"]] += link["packets_corrupted"]
    ratios = hourly_ratios(file)
    assert sent.keys() == ratios.keys()
    assert len(sent) == 2 * 234
    errors, variances = np.array(
        [
            (sent[way] - failed[way] - sent[way] * p.mean(), sent[way] * np.mean(p * (1 - p)))
            for way, p in ratios.items()
        ]
    ).T
    # One packet more, since counts of rare losses are not normal.
    assert (abs(errors) <= 1 + 4 * np.sqrt(abs(variances))).all()
    z = errors[variances > 10] / np.sqrt(variances[variances > 10])
    assert abs(z.mean()) < 4 / np.sqrt(len(z))
    assert abs(z.var() - 1) < 4 * np.sqrt(2 / len(z))


def test_ninety_two_persons_in_an_office(shell, tmp_path):
    file = public_trace("workplace.tij")
    text = "devices = 92\nrounds = 23\n"
    together = run(shell, tmp_path, text + f'[trace]\ncontacts = "{file}"\nround_s = 43200\n')
    table = np.loadtxt(file, dtype=int)
    names = np.unique(table[:, 1:]).tolist()
    used = {
        (report["round"], *sorted((names[report["device"]], names[int(other)])))
        for report in events(tmp_path / "run", "report")
        for other in report["links"]
    }
    assert used == {((t - table[0, 0]) // 43200, *sorted(pair)) for t, *pair in table.tolist()}
    (tmp_path / "alone").mkdir()
    # Isolated devices can take the steps of all rounds in one.
    one_round = "--set=rounds=1", f"--set=training.local_steps={23 * 5}"
    alone = run(shell, tmp_path / "alone", text + '[aggregation]\nkind = "none"\n', *one_round)
    assert together["accuracy_mean"] > alone["accuracy_mean"] + 0.15
