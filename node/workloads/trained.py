"""Models of an experiment: built from their settings, and with parameters that devices have saved."""

import os
from collections.abc import Callable, Collection, Mapping
from contextlib import chdir
from pathlib import Path
from typing import TypeAlias

import torch
from torch import nn

from node.learning.global_state.seeded import import_seeded
from node.learning.inputs import Inputs, map_tensors
from node.learning.model.flat_model import FlatModel
from node.learning.model.label_scaling import with_label_scaling
from node.learning.model.own_scaling import NAMES as OWN_SCALING
from node.learning.source import subset
from node.learning.task import Samples
from node.workloads.data.datasets import forget_data, is_local, open_all, open_data
from node.workloads.models.build import build
from node.workloads.models.loading import average_, load_model_
from node.workloads.models.tabular import build_tabular
from node.workloads.pretrained.build import build_pretrained
from node.workloads.tasks import create_task
from protocol.components.loader import change_folder, check_options
from protocol.data.schema import Schema
from protocol.data.stored import as_decoded, read_data, read_schema, with_dictionary
from protocol.errors import BadInput
from protocol.experiment.checks.script import require_known_model
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import by_section, device_parts, options_of
from protocol.experiment.sections.learning import TaskSection
from protocol.host.notes import note, warn
from protocol.host.storage import run_files
from protocol.stored.earlier_run import ModelFiles, start_files
from protocol.stored.personalised import personalised_tensors, require_personalised, withheld_tensors
from protocol.stored.reading import stored_experiment
from protocol.stored.tensor_file import TensorFile
from protocol.wording import first_few

Which: TypeAlias = int | Mapping[int, int]
"""A device, or the weight of each device in a mean."""


def find_custom_components(experiment: Experiment) -> None:
    """Check custom components before a run, and make their folder the current one: file names start there.

    Raises BadInput for an unknown option, or if this host does not have the folder. Correction and number
    format are created for a test: the run needs them only when all devices have started.
    """
    own = device_parts(experiment)
    for key, part in own.items():
        import_seeded(key, part, experiment.seed)
    for section, parts in by_section(own).items():
        check_options(section, parts, options_of(experiment, section))
    if own:
        change_folder(experiment.folder)


def build_model(
    experiment: Experiment, schema: Schema, device: int = 0, earlier: ModelFiles | None = None
) -> FlatModel:
    """Build the model that a device starts from; raises BadInput if it does not fit the data.

    All devices have the same parameters, unless they start from those of an earlier run. earlier: copies of
    the files of `model.start_from`, if this host does not have them.
    """
    model = build_untrained(experiment, schema, device)
    if place := experiment.model.start_from:
        tell = warn if earlier else lambda _: None  # a trial is silent, since its device warns
        files = earlier or start_files(place, device, tell=tell)
        _start_from_(model, TensorFile.read(next(iter(files))), experiment, device, tell)
        with_global_model_(model.module, files)
    return model


def _some(names: Collection[str]) -> str:
    return first_few(sorted(names), 4)


def _start_from_(
    model: FlatModel, file: TensorFile, experiment: Experiment, device: int, tell: Callable[[str], object]
) -> None:
    """Load an earlier model, except for personalised tensors that would pass from one site to another."""
    untrained = withheld_tensors(file, device)
    if experiment.is_evaluation:  # in training, a new device learns layers of its own
        require_personalised(file.path, file.metadata)
    if untrained:
        effect = "scores use their untrained values" if experiment.is_evaluation else "they start untrained"
        tell(
            f"model.start_from: the personalised tensors (model.local: {_some(untrained)}) belong to another "
            f"device, so {effect}"
        )
    own = personalised_tensors(file) - untrained
    is_isolated = experiment.is_evaluation or experiment.aggregation.kind == "none"
    averaged = own.intersection(() if is_isolated else model.roles.shared)
    if averaged:
        effect = "their values reach other devices"
        if is_local(experiment):  # devices with a common data set have nothing to hide from each other
            untrained = averaged
            effect = "they start untrained"
        tell(
            f"model.start_from: this run averages tensors that were personalised ({_some(averaged)}), so "
            f"{effect}; to keep them, list them in model.local again"
        )
    if averaged and own & OWN_SCALING:  # averaged tensors must mean the same on all devices
        untrained |= OWN_SCALING
        tell(
            "model.start_from: the model was trained alone with its site's scaling, which this run leaves out"
        )
    load_model_(model, file.path, without=untrained)
    model.personalised_earlier = own - averaged
    model.no_longer_personalised = (own - untrained).intersection(model.roles.shared)


def with_global_model_(module: nn.Module, files: ModelFiles) -> nn.Module:
    """Give a module that has the first of the files the shared tensors of the servers, and return it."""
    if len(files) > 1:
        average_(module, {file: weight for file, weight in files.items() if weight})
    return module


def build_untrained(experiment: Experiment, schema: Schema, device: int = 0) -> FlatModel:
    """Build a model with the parameters of the seed; data are opened only to try several inputs on it."""

    def example() -> Inputs:
        declared = with_dictionary(experiment, schema)
        x = open_data(declared, create_task(experiment.task).label_kind, device).example(schema)
        # A layer may initialise itself from its first inputs, without noise.
        return map_tensors(blank, x) if experiment.privacy.is_on else x

    def blank(x: torch.Tensor) -> torch.Tensor:
        """Return ones; integers of a user's collate function stay, since they may be offsets or lengths."""
        return torch.ones_like(x) if x.is_floating_point() or not schema.form.is_collated else x

    if experiment.model.is_pretrained:
        return build_pretrained(experiment, schema)
    if experiment.model.kind == "tabular":
        return build_tabular(experiment, schema)
    form = schema.form
    if form.varies and experiment.model.takes_floats:
        raise BadInput(
            f"model.kind = {experiment.model.kind}: takes samples of one shape, and these differ in length; "
            "pad them, or use a custom model"
        )
    model = build(
        experiment.model,
        form.shape,
        schema.labels.num_outputs,
        seed=experiment.seed,
        sample_dtype=torch.int64 if form.dtype == "int64" and not schema.integer_scaling else torch.float32,
        example=example if form.dtype == "other" else None,
        keeps_frozen_statistics=schema.keeps_frozen_statistics,
    )
    is_scaled = experiment.scales_labels and schema.label_scaling  # an earlier run's schema may lack it
    return with_label_scaling(model, experiment, schema) if is_scaled else model


def schema_of_run(experiment: Experiment, folder: Path) -> Schema:
    """Return the schema that a run has kept; formats 1 and 2 kept none, so it is made from the data again."""
    if schema := read_schema(folder):
        return schema
    with chdir("."):
        find_custom_components(experiment)
        forget_data()
        return open_all(experiment, create_task(experiment.task).label_kind)[1]


def with_existing_folder(experiment: Experiment, run_dir: Path) -> Experiment:
    """Let the custom components of a stored run work in its run folder if this host lacks their own folder.

    The run has copies of their code, so its model also works on another host, or if its project has moved.
    """
    if not device_parts(experiment) or os.access(experiment.folder or ".", os.X_OK):
        return experiment
    run_dir = run_dir.absolute()
    note(f"note: cannot enter {experiment.folder}, so custom components look for their files in {run_dir}")
    return experiment.model_copy(update={"folder": str(run_dir)})


def load_trained(experiment: Experiment, file: Path, schema: Schema | None = None) -> nn.Module:
    """Return the model of an experiment with the parameters that a device saved, in evaluation mode.

    schema: None: that of the file's folder. Raises BadInput if the file cannot be read.
    """
    require_known_model(experiment, file.parent)
    schema = schema or schema_of_run(experiment, file.parent)
    experiment = with_existing_folder(experiment, file.parent)
    with chdir("."):  # returns to the current folder
        find_custom_components(experiment)
        model = build_untrained(experiment, schema)
    load_model_(model, file)
    return model.module.eval()


def load_of_run(experiment: Experiment, folder: Path, device: Which) -> nn.Module:
    """Return the model of a device, or the mean of several, in evaluation mode; raises BadInput."""
    if isinstance(device, Mapping):
        module = load_of_run(experiment, folder, min(device))
        average_(module, {folder / run_files.parameters_file(one): device[one] for one in device})
        return module
    return load_trained(experiment, folder / run_files.parameters_file(device))


def load_test_samples(experiment: Experiment, folder: Path, device: int) -> Samples:
    """Return the test samples on which a device of a stored run was scored; raises BadInput."""
    require_known_model(experiment, folder)
    schema, stored = schema_of_run(experiment, folder), read_data(folder)
    experiment = as_decoded(with_existing_folder(experiment, folder), stored)
    with chdir("."):
        find_custom_components(experiment)
        forget_data()
        data = open_data(experiment, create_task(experiment.task).label_kind, device)
        if stored and stored.fingerprint(device) not in ("", data.summary.fingerprint):
            raise BadInput(f"{folder}: the data of device {device} have changed since the run; restore them")
        share = data.share(schema)
        if share.owners and not experiment.data.clients:
            return subset(share.test, share.owners.rows[device]).whole()
        return share.test.whole()


def final_rounds_warnings(experiment: Experiment, folder: Path, device: Which) -> tuple[str, ...]:
    """Return a warning if a device's model, or one in a mean, lacks final rounds; raises BadInput."""
    devices = sorted(device) if isinstance(device, Mapping) else [device]
    for one in devices if experiment.has_final_rounds else ():
        if run_files.LACKS_FINAL_ROUNDS in TensorFile.read(folder / run_files.parameters_file(one)).metadata:
            return (
                f"the model of device {one} lacks some or all of its final rounds on the held-out rows "
                "(validation.final_rounds); if the run was stopped, resume it",
            )
    return ()


def require_whole_teacher(file: Path, device: int) -> None:
    """Raise BadInput if a device may not use all of a teacher: untrained layers would teach it noise."""
    if withheld := withheld_tensors(TensorFile.read(file), device):
        raise BadInput(
            f"task.teacher: has no model of device {device}, and the personalised tensors (model.local: "
            f"{_some(withheld)}) belong to another device; name a run with this device, or one without "
            "model.local"
        )


def load_teacher(folder: str, device: int) -> tuple[nn.Module, TaskSection]:
    """Return model and task of a device of an earlier run; raises BadInput if the folder has none."""
    file, *_ = files = start_files(folder, device, "task.teacher")
    experiment = stored_experiment(file.parent)
    require_whole_teacher(file, device)
    return with_global_model_(load_trained(experiment, file), files), experiment.task
