"""Reasons for which the epsilon of a private run is no guarantee, each with its remedy."""

from collections.abc import Iterator, Sequence
from math import ceil, log10

from protocol.data.columns import has_statistics
from protocol.data.dictionary import Dictionary
from protocol.data.schema import Schema
from protocol.data.spelling import as_setting, listed
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data

MARK = "no guarantee"
"""What stands beside an epsilon that has caveats."""
_EXACT_WEIGHTS = "exact counts of the classes determine their weights; list public ones in task.class_weights"


def epsilon_caveats(
    experiment: Experiment, schema: Schema | None, num_samples: Sequence[int]
) -> tuple[str, ...]:
    """Return a sentence for each reason; none without `[privacy]`.

    schema: None if the run folder has lost it. num_samples: training samples of each device.
    """
    reasons = _reasons(experiment, schema, max(num_samples, default=1)) if experiment.privacy.is_on else ()
    return tuple(f"epsilon is {MARK}: {reason}" for reason in reasons)


def _reasons(experiment: Experiment, schema: Schema | None, num_samples: int) -> Iterator[str]:
    privacy, data = experiment.privacy, experiment.data
    if experiment.is_evaluation:
        yield "an evaluation spends nothing; see the epsilon of the run of model.start_from"
    if not privacy.secret:
        yield "the noise can be computed from the known seed; set privacy.secret = true"
    if privacy.delta * num_samples >= 1:
        yield (
            f"privacy.delta = {privacy.delta:g} is not below 1 / {num_samples:,} samples of a device, so "
            "the guarantee allows leaking some samples; set privacy.delta = "
            f"1e-{ceil(log10(num_samples)) + 1} or less"
        )
    if schema is not None and schema.dictionary:
        yield from _of_dictionary(schema.dictionary, experiment)
        return
    if experiment.task.balances_classes:
        yield _EXACT_WEIGHTS
    if experiment.task.balances_decisions:
        yield "exact counts of the classes determine the predictions; leave out task.decision_rule"
    if experiment.scales_labels:
        yield (
            "exact means and standard deviations are used to scale the labels; set data.standardise = false, "
            "and scale the labels by public constants in the file"
        )
    if schema is not None:
        yield from _of_columns(schema, data)
        if schema.has_single_sample_class:
            yield "a class has one sample, which the model's outputs reveal; merge or remove that class"
    elif data.kind == "table":
        yield "the encoding of the table is unknown and may depend on its exact statistics; restore data.json"


def _of_dictionary(dictionary: Dictionary, experiment: Experiment) -> Iterator[str]:
    if not dictionary.is_public:
        yield (
            "the data dictionary may have been drafted from private rows; check that it has only public "
            'knowledge, then write "public": true in it'
        )
    if experiment.task.balances_classes and not experiment.has_site_data:
        yield _EXACT_WEIGHTS


def _of_columns(schema: Schema, data: Data) -> Iterator[str]:
    scaled = [column for column in schema.columns if column.kind in ("numbers", "dates")]
    if exact := [column.name for column in scaled if data.standardise or has_statistics(column)]:
        remedy = "set data.standardise = false, and scale the columns by public constants in the file"
        yield (
            f"exact means and standard deviations of the rows are used to scale or fill {listed(exact)}; "
            f"{remedy if data.standardise else 'start a new run, which uses constants'}"
        )
    if named := [column.name for column in schema.columns if column.kind == "categories"]:
        yield (
            f"the rows determine which categories get a feature in {listed(named)}; write a column of 0 and "
            f"1 for each public category, or set data.ignore = {as_setting([*data.ignore, *named])}"
        )
    if lists := listed(schema.unequal_lists):
        yield f"the model's size reveals the longest list in {lists}; pad all with zeros to a public length"
    if guessed := [column for column in scaled if column.date_format and not data.date_format]:
        yield (
            f"the rows determine the order of day and month in {listed(column.name for column in guessed)}; "
            f'set data.date_format = "{guessed[0].date_format}"'
        )
