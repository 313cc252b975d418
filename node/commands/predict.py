"""`node --predict`: labels the rows of a file by the model of a finished run, and writes CSV."""

import csv
import sys
from collections.abc import Iterable
from contextlib import redirect_stdout
from pathlib import Path
from typing import TextIO

import torch

from node.workloads.prediction import Prediction, predict
from protocol.errors import BadInput
from protocol.experiment.files.resolve import parse
from protocol.host.storage.files import atomic_file
from protocol.host.storage.spreadsheet import as_cell
from protocol.stored.reading import stored_experiment
from protocol.wire.node_calls import PredictionRequest


def write_prediction(request: PredictionRequest) -> None:
    """Write a line for each row, to a file or to stdout; raises BadInput."""
    folder = Path(request.run_dir).resolve()
    experiment = stored_experiment(folder)
    if request.separator:
        settings = experiment.model_dump()
        settings["data"]["separator"] = request.separator
        experiment = parse(settings, source="--separator")
    if experiment.data.kind == "table" and not experiment.data.has_encoder:
        torch.set_num_threads(experiment.runtime.torch_threads)  # for such small products, more only wait
    with redirect_stdout(sys.stderr):  # a user's file may print, too
        found = predict(experiment, folder, request.file, request.device, common=request.common)
    for line in filter(None, (found.model_note, *(f"warning: {one}" for one in found.warnings))):
        sys.stderr.write(f"hearsay: {line}\n")
    columns = _columns(found, with_probabilities=request.probabilities)
    if not request.out:
        _write(columns, sys.stdout)
        return
    try:
        with (
            atomic_file(Path(request.out)) as draft,
            draft.open("w", encoding="utf-8", errors="replace", newline="") as file,
        ):
            _write(columns, file)
    except OSError as error:
        raise BadInput(f"--out {request.out}: cannot be written ({error.strerror})") from error
    sys.stderr.write(f"hearsay: {len(found.labels):,} predictions in {request.out}\n")


def _columns(found: Prediction, *, with_probabilities: bool) -> dict[str, Iterable[object]]:
    labels, names = found.labels, found.output_names
    columns: dict[str, Iterable[object]] = {"file": found.files} if found.files else {}
    if labels.ndim == 1 and labels.dtype != object:
        columns["prediction"] = labels
    elif labels.shape[1:] == (len(names),):
        columns |= {f"prediction_{name}": column for name, column in zip(names, labels.T, strict=True)}
    else:
        columns["prediction"] = (" ".join(map(str, row.flat)) for row in labels)
    if with_probabilities:
        each = found.require_probabilities().T
        columns |= {f"probability_{name}": column for name, column in zip(names, each, strict=True)}
    return columns


def _write(columns: dict[str, Iterable[object]], file: TextIO) -> None:
    writer = csv.writer(file, lineterminator="\n")
    writer.writerow(columns)
    writer.writerows([as_cell(str(one)) for one in row] for row in zip(*columns.values(), strict=True))
