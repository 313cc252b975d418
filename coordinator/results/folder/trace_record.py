"""The record of a run's trace: which text it had, and which of its names each device has."""

import json
from pathlib import Path

from coordinator.network.traces.measured import TRACE_RECORD, MeasuredNetwork
from coordinator.results.folder.run_folder import write_whole
from protocol.errors import BadInput
from protocol.experiment.checks.trace import trace_files, trace_key
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import with_values
from protocol.stored.reading import read_object, stored_experiment


def with_stored_trace(experiment: Experiment, folder: Path) -> Experiment:
    """Return the experiment with the run's copy of its trace, whose record says how it is read."""
    key = trace_key(experiment)
    return with_values(experiment, {key: trace_files(stored_experiment(folder))[key]}) if key else experiment


def keep_trace_record(folder: Path, measured: MeasuredNetwork | None) -> None:
    """Write the record; raises BadInput if the run began with another trace."""
    if measured is None:
        return
    file = folder / TRACE_RECORD
    record: dict[str, object] = {"sha256": measured.sha256, "devices": list(measured.names)}
    if measured.reader > 1:
        record["reader"] = measured.reader
    if not file.exists():
        write_whole(file, json.dumps(record, indent=2, ensure_ascii=False) + "\n")
        return
    try:
        is_same = read_object(file) == record
    except (OSError, ValueError) as error:
        raise BadInput(f"{file}: cannot be read; restore it, or remove it to trust the trace") from error
    if not is_same:
        raise BadInput(
            f"{folder}: its copy of the trace has changed since the run began; restore it, or start a new run"
        )
