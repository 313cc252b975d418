"""`data.json`: what a run folder keeps about the data of its run."""

from math import inf
from pathlib import Path

from protocol.data.dictionary import declared_data
from protocol.data.record import Record
from protocol.data.schema import Schema
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data
from protocol.host.storage.files import read_stored

DATA = "data.json"


class StoredData(Record):
    """The data of a run: the schema with which it began, and what each device has read last."""

    is_local: bool
    """Whether each device has data of its own."""
    fingerprints: tuple[str, ...]
    """Hash of the data of each device, or one of the common data; empty for a device that has not joined."""
    encoding: Schema
    common_test: str = ""
    """Hash of a `data.test_file` that all devices have; empty in runs of earlier releases."""

    def fingerprint(self, device: int) -> str:
        """Return the hash of the data that a device read; empty if the file has none."""
        place = device if self.is_local else 0
        return self.fingerprints[place] if place < len(self.fingerprints) else ""


def as_decoded(experiment: Experiment, stored: StoredData | None) -> Experiment:
    """Return the experiment that reads the same rows of a table as a run did when it began."""
    if stored is None or experiment.data.kind != "table":
        return experiment
    data = with_decoding(experiment.data, stored.encoding)
    if not stored.encoding.finds_stray_quotes:
        data = data.model_copy(update={"quoting": "csv"})
    return experiment.model_copy(update={"data": data})


def with_decoding(data: Data, schema: Schema) -> Data:
    """Return the settings that make the same columns of a table as when the schema was made."""
    data = data.model_copy(update={"decoding_version": min(data.decoding_version, schema.decoding_version)})
    return declared_data(data, schema.dictionary)


def with_dictionary(experiment: Experiment, schema: Schema | None) -> Experiment:
    """Return the experiment that reads its tables by the dictionary of a schema, if that has one."""
    if schema is None or schema.dictionary is None:
        return experiment
    return experiment.model_copy(update={"data": declared_data(experiment.data, schema.dictionary)})


def read_data(run_dir: Path) -> StoredData | None:
    """Return what a run keeps about its data; None for runs of earlier releases. Raises BadInput."""
    remedy = "restore it, or delete it to continue without it"
    return read_stored(run_dir / DATA, StoredData.model_validate_json, remedy, max_bytes=inf)


def read_schema(run_dir: Path) -> Schema | None:
    """Return how a run encoded samples and labels; None for runs of earlier releases. Raises BadInput."""
    stored = read_data(run_dir)
    return stored.encoding if stored else None
