"""`python example.py ROWS.csv` labels rows with the model in this folder, without Hearsay.

It needs NumPy, and ONNX Runtime if the folder has model.onnx, or else torch. The graph has the network and
the decision rule. Outside it are the scaling of the columns, in `features`, and the names of the classes.

Unlike `hearsay predict`, this guesses nothing: it reads commas between cells, numbers without units, and
dates as in training. A missing value is one of `MISSING`, or a declared code. An unknown category counts as
missing, with a warning, and other cells are refused.
"""

import argparse
import csv
import json
import math
import re
import sys
import unicodedata
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import numpy as np

FOLDER = Path(__file__).parent
DESCRIBED = json.loads((FOLDER / "columns.json").read_text(encoding="utf-8"))
MISSING = ("", "?", "NA", "N/A", "n/a", "NaN", "nan", "NULL", "null")
TRUTH = {"true": 1.0, "false": 0.0}


def key(text: str) -> str:
    """Return what the spellings of a category have in common."""
    plain = " ".join(unicodedata.normalize("NFC", text).split()).removesuffix(".0")
    return plain if DESCRIBED["match_case"] else plain.casefold()


def days(cell: str, date_format: str) -> float:
    """Return the days since 1970; a time without a zone is in UTC."""
    if "%" not in date_format:
        moment = datetime.fromisoformat(cell)
    else:
        clock = "" if ":" in date_format else ("", " %H:%M", " %H:%M:%S")[min(2, cell.count(":"))]
        moment = datetime.strptime(cell, date_format + clock)
    return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() / 86_400


def number(cell: str, decimal: str) -> float:
    """Return the number in a cell; with a decimal comma, points separate thousands."""
    if cell.lower() in TRUTH:
        return TRUTH[cell.lower()]
    if decimal == "," and re.search(r"\.(?!\d{3}(?!\d))|^[-+]?0\.", cell):
        raise ValueError(f"{cell} has a point, but training had decimal commas")
    x = float(cell.replace(".", "").replace(",", ".") if decimal == "," else cell)
    if math.isinf(x):
        raise ValueError(f"{cell} is not finite")
    return x


def features(cell: str, column: dict[str, Any]) -> list[float]:
    """Return the features that one cell of a table gives, scaled as in training."""
    if key(cell) in map(key, column["missing"]):
        cell = ""
    if column["kind"] == "categories":
        meant = {key(text): category for text, category in column["spellings"].items()}.get(key(cell), cell)
        hits = [float(key(meant) == key(category)) for category in column["categories"]]
        if cell not in MISSING and not any(hits):
            sys.stderr.write(f"{column['name']}: the unknown category {cell!r} counts as missing\n")
        return hits
    x = math.nan
    if cell not in MISSING and column["kind"] == "dates":
        x = days(cell, column["date_format"])
    elif cell not in MISSING:
        x = number(cell, column["decimal"])
        if x in [float(code) for code in column["missing"] if re.fullmatch(r"[-+]?\d+\.?\d*", code)]:
            x = math.nan
    trend = float(np.clip(x, *column["limits"])) if column["limits"] else x
    if column["log_unit"]:
        trend = math.log1p((trend - column["limits"][0]) / column["log_unit"])
    scaled = ((column["fill"] if math.isnan(x) else trend) - column["mean"]) / column["deviation"]
    angles = [2 * math.pi * x / period for period in column["periods_days"]]
    cycles = [0.0 if math.isnan(x) else wave(angle) for angle in angles for wave in (math.sin, math.cos)]
    return [scaled, *cycles] if column["has_trend"] else cycles


def encode(row: dict[str, str], place: str) -> list[float]:
    """Return the model's inputs for one row of a table.

    Raises ValueError for a bad cell, naming its column and `place`, such as "row 3".
    """
    found = []
    for column in DESCRIBED["columns"]:
        try:
            found += features(row[column["name"]].strip(), column)
        except ValueError as error:
            raise ValueError(f"{place}, column {column['name']}: {error}") from None
    return found


def predict(rows: list[dict[str, str]]) -> list[Any]:
    """Return the label of each row."""
    if not rows:
        return []
    inputs = np.array([encode(row, f"row {index}") for index, row in enumerate(rows, 1)], np.float32)
    if (FOLDER / "model.onnx").exists():
        import onnxruntime

        labels, *_ = onnxruntime.InferenceSession(FOLDER / "model.onnx").run(None, {"inputs": inputs})
    else:
        import torch

        labels, *_ = torch.export.load(FOLDER / "model.pt2").module()(torch.from_numpy(inputs))
    if DESCRIBED["label_kind"] in ("classes", "probabilities"):
        return [DESCRIBED["output_names"][index] for index in labels.tolist()]
    return list(labels.tolist())


def read(path: Path) -> list[dict[str, str]]:
    """Return the rows of a CSV file; raises ValueError if they lack a column of the model."""
    with path.open(encoding="utf-8-sig", newline="") as file:
        lines = [cells for cells in csv.reader(file, strict=True) if cells and not ",".join(cells).isspace()]
    header, *rows = lines or [[]]
    header = [name.strip() for name in header]
    for column in DESCRIBED["columns"]:
        if header.count(column["name"]) != 1:
            raise ValueError(f"the first line must name the column {column['name']} once, between commas")
    for index, cells in enumerate(rows, 1):
        if len(cells) != len(header):
            raise ValueError(f"row {index} has {len(cells)} cells, but the header has {len(header)}")
    return [dict(zip(header, cells, strict=True)) for cells in rows]


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path, metavar="ROWS.csv")
    path = parser.parse_args().file
    try:
        sys.stdout.writelines(f"{label}\n" for label in predict(read(path)))
    except (OSError, ValueError, csv.Error) as error:
        parser.exit(2, f"{path}: {error}\n")
