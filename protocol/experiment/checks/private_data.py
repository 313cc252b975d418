"""Refuses the settings with which statistics of the user's data would void the guarantee of a private run."""

import shlex
from collections.abc import Iterator

from protocol.experiment.base.refusal import Refusal
from protocol.experiment.base.site_files import of_device
from protocol.experiment.unchecked import UncheckedExperiment

_SIMULATION = "for a simulation without a guarantee, set privacy.secret = false"


def check_private_data(experiment: UncheckedExperiment) -> Iterator[Refusal | str]:
    """Yield a message for each setting that needs statistics which a private run keeps on the devices."""
    data = experiment.data
    has_earlier_columns = experiment.model.start_from and (data.kind == "table" or data.has_encoder)
    has_schema = data.schema_from or has_earlier_columns or experiment.is_evaluation
    if has_schema or not experiment.hides_statistics:
        return
    if data.kind == "table" and not (data.is_array or data.has_encoder or experiment.model.is_pretrained):
        yield needs_dictionary(experiment, "a table")
    elif experiment.task.balances_classes:
        yield (
            "task.class_weights = balanced: would reveal the sizes of the classes in a private run; list "
            f"public weights, or, {_SIMULATION}"
        )
    elif experiment.task.balances_decisions:
        yield Refusal(
            "task.decision_rule = balanced: would reveal the sizes of the classes in a private run; list "
            f"public weights in task.class_weights, or, {_SIMULATION}",
            keys=("task.decision_rule",),
        )


def needs_dictionary(experiment: UncheckedExperiment, what: str) -> str:
    """Return the refusal of a private run without a data dictionary for `what`."""
    data = experiment.data
    label = ["--label", data.label_columns[0]] if data.label_columns else []
    command = ["hearsay", "init", "draft", "--data", data.file, *label]
    command += ["--draft-dictionary", of_device(data.file, 0)]
    return (
        f"data.schema_from: a private run needs a data dictionary for {what}, whose statistics would reveal "
        f'rows; draft one with `{shlex.join(command)}`, and set data.schema_from = "draft/dictionary.json"; '
        f"{_SIMULATION}"
    )
