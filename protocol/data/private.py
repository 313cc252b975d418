"""The data of a private run: only numbers of rows, shapes and class names leave a device."""

from collections.abc import Iterable, Sequence

from protocol.data.columns import Column, ColumnCounts, root_mean_square
from protocol.data.schema import DataSummary, Schema, agree
from protocol.data.spelling import list_name, list_pattern, listed
from protocol.errors import BadInput
from protocol.experiment.checks.private_data import needs_dictionary
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data

LARGE_NUMBER = 10


def without_statistics(summary: DataSummary, data: Data) -> DataSummary:
    """Return the numbers of rows, the shapes and the names. A field that is not named here stays."""
    labels = summary.labels
    names = tuple((label, 1) for label, _ in labels.values)
    return DataSummary(
        is_local=summary.is_local,
        fingerprint=summary.fingerprint,
        common_test=summary.common_test,
        num_train=summary.num_train,
        num_test=summary.num_test,
        form=summary.form,
        label_kind=summary.label_kind,
        labels=labels.model_copy(
            update={"values": names, "offsets": (), "min_count": 0 if names else labels.min_count}
        ),
        columns=tuple(_unscaled(column, data) for column in summary.columns),
        input_names=summary.input_names,
        output_names=summary.output_names,
        model_revision=summary.model_revision,
        saved_head=summary.saved_head,
        encoder=summary.encoder,
        # In a private run, these two are constants.
        pixels=summary.pixels,
        integers=summary.integers,
    )


def _is_vector(column: ColumnCounts | Column, data: Data) -> bool:
    """Return whether a column belongs to an array or an encoder, and so needs no declaration."""
    return data.is_array or column.kind == "hashed" or bool(list_pattern(column.name))


def _unscaled(column: ColumnCounts, data: Data) -> ColumnCounts:
    """Return counts with which a vector reaches the model as it is, and any other column not at all."""
    if not _is_vector(column, data):
        return ColumnCounts(name=column.name, kind="unused", is_withheld=True)
    if column.kind == "hashed":
        return ColumnCounts(name=column.name, kind="hashed", num_filled=1)
    return ColumnCounts(name=column.name, kind="numbers", num_filled=1)


def unscaled_warnings(summary: DataSummary, data: Data) -> tuple[str, ...]:
    """Return a warning of vectors and labels whose raw numbers would use up the clip norm of a step."""
    vectors = [one for one in summary.columns if one.kind == "numbers" and _is_vector(one, data)]
    large = [
        list_name(one.name) for one in vectors if one.num_filled and root_mean_square(one) > LARGE_NUMBER
    ]
    sizes = (one.mean**2 + one.squares / summary.num_train for one in summary.label_moments)
    if any(size > LARGE_NUMBER**2 for size in sizes):
        large.insert(0, "the labels")
    remedy = "which slows private training; scale them by public constants, to about 1"
    return (
        (f"numbers far above 1 are not scaled in {listed(dict.fromkeys(large))}, {remedy}",) if large else ()
    )


def agreed_schema(
    summaries: Sequence[DataSummary], experiment: Experiment, devices: Sequence[int] = ()
) -> Schema:
    """Return the result of `agree` for what the devices of an experiment may reveal; raises BadInput."""
    data = experiment.data
    if experiment.hides_statistics:
        data = data.model_copy(update={"standardise": False})
        if data.encoder == "hashing":
            require_declared(summaries[0].columns, experiment)
        summaries = [
            without_statistics(one, data).model_copy(update={"warnings": one.warnings}) for one in summaries
        ]
    return agree(summaries, data, is_private=experiment.privacy.is_on, devices=devices)


def require_declared(columns: Iterable[ColumnCounts | Column], experiment: Experiment) -> None:
    """Raise BadInput if some columns would need statistics for their encoding."""
    if names := [column.name for column in columns if not _is_vector(column, experiment.data)]:
        raise BadInput(needs_dictionary(experiment, f"the columns {listed(names, 3)}"))
