"""What an evaluation (`rounds = 0`) takes from the run of its model, besides the parameters."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from protocol.data.stored import DATA, StoredData, read_data
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.stages import last_stage
from protocol.experiment.files.toml_file import without_files
from protocol.stored.reading import stored_experiment
from protocol.stored.site_models import model_in_use


def evaluated_data(experiment: Experiment) -> StoredData:
    """Return the schema of the model, and the hashes of data whose test rows it has never trained on.

    Raises BadInput if the schema is missing.
    """
    folder = start_folder(experiment)
    if (data := read_data(folder)) is None:
        raise BadInput(
            f"model.start_from = {experiment.model.start_from}: rounds = 0 needs the schema in "
            f"{folder / DATA}, which is missing; name the folder of a finished run"
        )
    safe, warnings = data.fingerprints, list[str]()
    try:
        lineage = dict(_lineage(experiment))
    except BadInput:  # without the settings of an earlier run, its test rows are unknown
        safe, lineage = (), {}
    for place, earlier in lineage.items():
        read = read_data(place)
        is_alike = _split(earlier) == _split(experiment) and not earlier.data.allow_new_rows
        safe = (
            tuple(one * (one == read.fingerprint(d)) for d, one in enumerate(safe))
            if read and is_alike
            else ()
        )
        if (file := experiment.data.test_file) and file == earlier.data.file:
            warnings.append(f"test rows may have been training rows: {place} has trained on {file}")
        elif _has_learned_test_rows(earlier) and not file:
            warnings.append(
                f"test rows may have been training rows: {place} has learned its own in final rounds; "
                "put new rows in data.test_file"
            )
    with suppress(BadInput):
        ran, asked = (dict(without_files(one).model) for one in (stored_experiment(folder), experiment))
        warnings += [
            f"model.{name} differs from that of {folder}, so the scores may be those of another model"
            for name in ran
            if ran[name] != asked[name]
        ]
    notes = (f"columns, classes and scaling: as in {folder}",)
    schema = data.encoding.model_copy(update={"notes": notes, "warnings": tuple(warnings)})
    return data.model_copy(update={"fingerprints": safe, "encoding": schema})


def learned_rows_warnings(experiment: Experiment, num_train: int) -> Iterator[str]:
    """Yield a warning if a training run may be scored on rows that its first model has had in final rounds.

    Args:
        experiment: The new run.
        num_train: Its rows for training and validation. A log with more than all earlier rows tests on
            new ones.
    """
    if experiment.is_evaluation or experiment.data.test_file:
        return
    with suppress(BadInput):  # the coordinator may lack the earlier runs
        for place, earlier in _lineage(experiment):
            read = read_data(place)
            has_grown = read and num_train * (1 - earlier.data.test_fraction) >= read.encoding.num_train
            if _has_learned_test_rows(earlier) and not (has_grown and experiment.data.test_by == "time"):
                yield (
                    f"{place} has learned its test rows in final rounds, so the scores are too good if these "
                    "are test rows again; test on later rows, or put new ones in data.test_file"
                )
                return


def _has_learned_test_rows(experiment: Experiment) -> bool:
    """Return whether the final rounds of a run have trained on its test rows."""
    return experiment.has_final_rounds and not (experiment.data.test or experiment.data.test_file)


def start_folder(experiment: Experiment) -> Path:
    """Return the folder that has the model of `model.start_from`."""
    place = model_in_use(last_stage(Path(experiment.model.start_from)))
    return place.parent if place.is_file() else place


def _lineage(experiment: Experiment) -> Iterator[tuple[Path, Experiment]]:
    """Yield the run of the model, then the run from which that one started, and so on."""
    seen = set[Path]()
    while experiment.model.start_from and (folder := start_folder(experiment)) not in seen:
        seen.add(folder)
        experiment = stored_experiment(folder)
        yield folder, experiment


def _split(experiment: Experiment) -> object:
    """Return the settings that choose the test rows."""
    data = experiment.data
    return data.test or (
        experiment.seed,
        data.test_fraction,
        data.test_by,
        data.group,
        data.min_groups,
        data.time,
    )
