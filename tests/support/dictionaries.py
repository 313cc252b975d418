"""A data dictionary of invented patients, and tables that fit it."""

import csv
import json
from copy import deepcopy

import numpy as np

from protocol.experiment.experiment import Experiment

FIELDS = [
    {"name": "age", "type": "integer", "constraints": {"minimum": 20, "maximum": 100}},
    {
        "name": "level",
        "type": "number",
        "constraints": {"minimum": 0, "maximum": 10},
        "missingValues": ["-9"],
    },
    {"name": "ward", "type": "string", "constraints": {"enum": ["north", "south"]}},
    {"name": "label", "type": "integer", "constraints": {"enum": [0, 1]}, "shares": [0.5, 0.5]},
]


def write_dictionary(file, fields=FIELDS, **properties):
    file.write_text(json.dumps({"fields": deepcopy(fields), **properties}))
    return file


def patients(seed, num_rows=60):
    """Return rows that fit `FIELDS`, with one column that it does not declare."""
    draw = np.random.default_rng(seed)
    rows = []
    for k in range(num_rows):
        level = round(draw.uniform(1, 9), 2)
        row = {"doctor": f"MarkDoctor{k % 2}", "age": int(draw.integers(30, 90)), "level": level}
        rows.append(row | {"ward": str(draw.choice(["north", "south"])), "label": int(level > 5)})
    return rows


def write_rows(file, rows, **options):
    with file.open("w", newline="", encoding="utf-8") as stream:
        writer = csv.DictWriter(stream, rows[0], **options)
        writer.writeheader()
        writer.writerows(rows)
    return file


def naming(file, data=(), **sections):
    """Return an experiment whose `data.schema_from` is a file, with the tables of the sites beside it."""
    tables = {"kind": "table", "file": str(file.with_name("site-{device}.csv")), "partition": "iid"}
    settings = {
        "name": "declared",
        "seed": 1,
        "devices": 2,
        "rounds": 2,
        "data": tables | {"schema_from": str(file)} | dict(data),
        "model": {"kind": "tabular", "hidden": [4]},
        "training": {"learning_rate": 0.01},
        "graph": {"kind": "complete"},
        "radio": {"kind": "ideal"},
    }
    return Experiment.model_validate_json(json.dumps(settings | sections))
