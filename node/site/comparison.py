"""Runs a site's new model and the one that it has in use on the same test rows."""

from collections.abc import Sequence
from pathlib import Path

import torch

from node.host.process_info import ProcessInfo
from node.learning.model.flat_model import FlatModel
from node.learning.scoring import Scorer, predict_labels, read_labels
from node.learning.source import SampleSource
from node.site.statistics import check_schema
from node.site.verdict import Predictions, Verdict
from node.workloads.data.datasets import forget_data, open_data
from node.workloads.personal_model import Predictor, load_personal
from node.workloads.tasks import create_task
from node.workloads.trained import load_of_run, schema_of_run
from protocol.components.loader import locate_error
from protocol.data.class_weights import decision_offsets
from protocol.data.schema import Schema
from protocol.data.spelling import listed, match_names, value_key
from protocol.data.stored import as_decoded, with_dictionary
from protocol.errors import BadInput, PolicyRefusal
from protocol.experiment.experiment import Experiment
from protocol.experiment.site_policy.checks import check_model
from protocol.experiment.site_policy.policy import SitePolicy
from protocol.host.notes import say
from protocol.host.status import own_status
from protocol.stored.reading import stored_experiment
from protocol.stored.site_models import held_models, site_models, snapshots
from protocol.wire.messages.from_coordinator import Welcome

_UNKNOWN_CLASS = -1


def judge_model(
    place: ProcessInfo, welcome: Welcome, schema: Schema, model: FlatModel, test: SampleSource
) -> Verdict:
    """Return the verdict on the model that a site has just trained. None of its scores leaves the site."""
    assert place.folder is not None
    experiment = welcome.experiment
    if experiment.is_evaluation:
        return Verdict()
    in_use, site = next(iter(site_models(place.folder).items()), (None, None))
    is_finished = in_use is not None and in_use in snapshots(place.folder).values()
    other_target = _other_target(in_use, experiment, schema) if in_use and is_finished else ""
    has_score = experiment.task.kind in ("classification", "regression")
    if not has_score or schema.labels.kind not in ("classes", "numbers"):
        return Verdict(why_held=other_target)
    if in_use is None and not held_models(place.folder):
        return Verdict()
    is_poor = False
    line = f"the model of run {welcome.run_id} is no better than a constant"
    try:
        chosen = load_personal(experiment, place.folder, welcome.device, schema)
        chosen = chosen or Predictor(model.module, decision_offsets(experiment, schema))
        chosen.module.to(model.x.device)
        new = _predict(chosen, test, schema, schema)
        is_poor = new.is_poor(has_class_weights=experiment.task.favours_rare_classes)
        if other_target or not is_poor or site is None or in_use is None or not is_finished:
            return Verdict(is_poor, other_target)
        new, old = _predict_with_both(in_use, site.device, welcome, schema, chosen, place.policy)
        if new.is_clearly_worse_than(old):
            scores = f"{new} on {len(new.errors):,} test rows, against {old}"
            return Verdict(is_poor, f"it is no better than a constant, and worse than the old one ({scores})")
        line += ", but not clearly worse than the old one, which it replaces"
    except PolicyRefusal:
        return Verdict(is_poor, "it is no better than a constant, and the site policy forbids a comparison")
    except Exception as error:  # noqa: BLE001  # of a user's code; the new model must be stored in any case
        if not is_poor:
            return Verdict(why_held=other_target)
        line += f", and replaces the old one without a comparison ({locate_error(error)})"
    say(f"warning: {line}")
    own_status().note("last_warning", line)
    return Verdict(is_poor)


def _other_target(folder: Path, experiment: Experiment, schema: Schema) -> str:
    """Return how a new model predicts something else than that in a folder; empty if it does not.

    A model with further classes still answers the old question.
    """
    try:
        old_experiment = stored_experiment(folder)
        if old_experiment.has_script:
            return "the model in use is that of a script, and may predict something else"
        old_schema = schema_of_run(old_experiment, folder)
    except BadInput as error:
        return f"the model in use may predict something else ({error})"
    new = experiment.data.label_columns or schema.output_names * (schema.labels.kind != "classes")
    old = old_experiment.data.label_columns or old_schema.output_names * (old_schema.labels.kind != "classes")
    if not _are_same_columns(new, old):
        unnamed = "the default label"
        return f"it predicts {listed(new) or unnamed}, and the model in use {listed(old) or unnamed}"
    code = schema.labels
    old_code = old_schema.labels
    if code.kind != old_code.kind or (code.kind != "classes" and code.num_outputs != old_code.num_outputs):
        return f"it predicts {code.meaning}, and the model in use {old_code.meaning}"
    if code.kind == "classes":
        known = {name.casefold() for name in _class_names(schema)}
        if lacking := [name for name in _class_names(old_schema) if name.casefold() not in known]:
            return f"it never predicts {listed(lacking)}, unlike the model in use"
    return ""


def _are_same_columns(new: Sequence[str], old: Sequence[str]) -> bool:
    """Return whether two models have the same label columns in the same order; none: the default one."""
    if not (new and old):
        named = new or old
        return not named or (len(named) == 1 and bool(match_names(named, ("label", "y"))))
    return len(new) == len(old) and match_names(new, old) == {name: k for k, name in enumerate(new)}


def _predict_with_both(
    folder: Path,
    old_device: int,
    welcome: Welcome,
    schema: Schema,
    model: Predictor,
    policy: SitePolicy | None,
) -> tuple[Predictions, Predictions]:
    """Return the predictions of the new model and of that in a folder, each with its own encoding.

    The rows are read again for both, since the file may have changed during the run.
    """
    experiment = with_dictionary(as_decoded(welcome.experiment, welcome.data_before), welcome.start_schema)
    old_experiment = stored_experiment(folder)
    old_schema = schema_of_run(old_experiment, folder)
    data = open_data(experiment, create_task(experiment.task).label_kind, welcome.device)
    forget_data()
    # The test rows may have classes that the old model lacks.
    old_inputs = old_schema.model_copy(
        update={"labels": schema.labels, "class_weights": schema.class_weights}
    )
    if policy:
        check_model(policy, old_experiment)
        check_schema(policy, data, old_inputs)
    old = load_personal(old_experiment, folder, old_device) or Predictor(
        load_of_run(old_experiment, folder, old_device), decision_offsets(old_experiment, old_schema)
    )
    processor = next(model.module.parameters()).device
    new = _predict(model, data.share(schema).test.on(processor), schema, schema)
    return new, _predict(old, data.share(old_inputs).test, schema, old_schema)


def _predict(model: Predictor, test: SampleSource, of_labels: Schema, of_outputs: Schema) -> Predictions:
    """Score a model whose outputs may have another encoding than the labels of the test rows."""
    if of_labels.labels.kind == "numbers":
        labels = read_labels(test, "regression") + _label_offsets(of_labels)
        predicted = predict_labels(model.module, test, "regression") + _label_offsets(of_outputs)
        return Predictions(Scorer(labels, "regression"), predicted)
    # Zeros leave out any outputs that a model has beyond its classes.
    offsets = model.decision_offsets or (0.0,) * of_outputs.labels.num_outputs
    predicted = predict_labels(model.module, test, "classification", offsets)
    indices = {name: index for index, name in enumerate(_class_names(of_labels))}
    as_label = torch.tensor([indices.get(name, _UNKNOWN_CLASS) for name in _class_names(of_outputs)])
    scorer = Scorer(read_labels(test, "classification"), "classification")
    return Predictions(scorer, as_label[predicted.long()].double())


def _label_offsets(schema: Schema) -> torch.Tensor:
    return torch.tensor(schema.labels.offsets or 0.0, dtype=torch.float64)


def _class_names(schema: Schema) -> list[str]:
    """Return the classes in a form that does not depend on the run."""
    code = schema.labels
    classes = code.classes or schema.output_names or range(code.num_outputs)
    return [str(value_key(name, match_case=code.match_case)) for name in classes]
