"""The schema: how all devices of a run encode their data. It follows from a summary of each data set."""

from collections.abc import Mapping, Sequence
from math import hypot, sqrt
from typing import Annotated, Literal

from pydantic import FailFast, Field, FiniteFloat

from protocol.data.columns import Column, ColumnCounts, agree_on_columns, with_limits
from protocol.data.dictionary import Dictionary
from protocol.data.encoder import EncoderUse, described
from protocol.data.head import PretrainedUse, SavedHead, match_head
from protocol.data.label_codes import unlike_codes
from protocol.data.labels import (
    ClassSizes,
    LabelCode,
    LabelCounts,
    LabelKind,
    add_counts,
    agree_on_labels,
    class_indexer,
    measurement_warnings,
)
from protocol.data.pixels import PixelCounts, PixelEncoding, agree_on_pixels
from protocol.data.precision import Moments, pooled
from protocol.data.record import Record
from protocol.data.spelling import listed, match_names, value_key
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.sections.learning import Data

LARGE_INTEGERS = "the samples are large integers that reach the model unscaled, so training may diverge"
IDENTICAL_SITES = "each device loads its own data, but all data sets are identical"
NUM_SHOWN = 8
"""Classes that a note names."""
LEAST_REACH = 10
"""The least `Schema.max_deviations`. Clamping shrinks the deviation of a small site to a fraction."""


class SampleForm(Record):
    """What the model gets of one sample."""

    shape: Annotated[tuple[int, ...], FailFast()] = ()
    """Shape of a tensor; of the first sample, if they differ in length."""
    dtype: Literal["float32", "int64", "other"] = "float32"
    """`other`: several tensors, or what a collate function makes."""
    varies: bool = False
    """Whether samples differ in length."""
    is_collated: bool = False
    """Whether a function of the user makes the batches."""
    is_normalised: bool = False
    """Whether the user's test images leave [0, 1], as after a transform; False before release 0.10."""
    is_problem: bool = False
    """Whether a sample holds the texts of a problem, which the task turns into tokens."""


class DataSummary(Record):
    """Counts and sums of a data set: all that leaves a device about its data before a run."""

    is_local: bool
    """Whether the data are those of one device, or common to all."""
    fingerprint: str
    """Hash of the content."""
    common_test: str = ""
    """Hash of a `data.test_file` that all devices have."""
    num_train: int
    num_test: int
    form: SampleForm
    label_kind: LabelKind
    labels: LabelCounts
    train_classes: ClassSizes = ()
    """Only for balanced class weights or decisions: `labels.values` without the test set."""
    label_moments: Annotated[tuple[Moments, ...], FailFast()] = ()
    """Only if labels are scaled: the mean and variance of each output over the training samples."""
    columns: Annotated[tuple[ColumnCounts, ...], FailFast()] = ()
    input_names: Annotated[tuple[str, ...], FailFast()] = ()
    """Columns of a DataFrame that a function returns."""
    output_names: Annotated[tuple[str, ...], FailFast()] = ()
    """Names that the data set gives to the indices of its classes, or to its columns of labels."""
    notes: Annotated[tuple[str, ...], FailFast()] = ()
    """How the data were read, in lines for the user."""
    warnings: Annotated[tuple[str, ...], FailFast()] = ()
    model_revision: str = ""
    """Commit of a pretrained model of the hub."""
    saved_head: SavedHead | None = None
    """None unless the model is a pretrained classifier."""
    pixels: PixelCounts | None = None
    """None unless samples are decoded from image files or PIL images."""
    integers: Moments | None = None
    """Mean and variance of all values, if samples are integers that become floats."""
    encoder: EncoderUse | None = None
    """None unless an encoder has made some of the columns."""
    min_rows: int = 0
    """The fewest rows of which the site sends a clamped mean and deviation; 0 if its statistics are exact."""

    @property
    def has_own_test(self) -> bool:
        """Whether the test samples of this device differ from those of the others."""
        return self.is_local and not self.common_test


class Schema(Record):
    """Encoding of samples and labels; a model can be built and used with it, without the training data."""

    form: SampleForm
    labels: LabelCode
    num_train: int
    """Training samples of all devices together."""
    class_weights: tuple[Annotated[float, Field(gt=0, allow_inf_nan=False)], ...] = ()
    """Only for local data with balanced class weights: the weight of each class."""
    class_shares: tuple[Annotated[float, Field(gt=0, le=1)], ...] = ()
    """Only if devices have counted them: the frequency of each class among the training samples."""
    label_scaling: tuple[tuple[FiniteFloat, Annotated[FiniteFloat, Field(gt=0)]], ...] = ()
    """Only if labels are scaled: the mean and standard deviation of each output, in the user's units."""
    columns: tuple[Column, ...] = ()
    """How the columns of a table become features."""
    input_names: tuple[str, ...] = ()
    output_names: tuple[str, ...] = ()
    """Name of each output of the model, if the labels themselves are no names."""
    notes: tuple[str, ...] = ()
    """What became of columns and labels, in lines for the user."""
    warnings: tuple[str, ...] = ()
    model_revision: str = ""
    """Commit of a pretrained model of the hub."""
    pretrained: PretrainedUse | None = None
    """None for other models, and in runs of release 0.3, which keep their way of preparing inputs."""
    pixels: PixelEncoding | None = None
    """None without decoded images, and in runs of release 0.3, which keep their way of decoding them."""
    finds_stray_quotes: bool = False
    """False in runs of release 0.3, which read each quotation mark in a table as a quote."""
    keeps_frozen_statistics: bool = False
    """False in runs up to release 0.11, which train all statistics of a model in evaluation mode."""
    decoding_version: int = 1
    """The `data.decoding_version` with which the run began."""
    integer_scaling: tuple[float, float] | None = None
    """Mean and deviation, if an integer x of a sample becomes the float (x - mean) / deviation."""
    max_deviations: Annotated[FiniteFloat, Field(ge=0)] = 0
    """If positive, scaled inputs are clipped here. Labels count fully up to twice as far out."""
    encoder: EncoderUse | None = None
    """None unless an encoder makes some of the columns."""
    dictionary: Dictionary | None = None
    """The data dictionary from which all this follows, and by which tables are read."""


def agree(
    summaries: Sequence[DataSummary], data: Data, *, is_private: bool = False, devices: Sequence[int] = ()
) -> Schema:
    """Return the schema for common data, or for the data of each device in order; raises BadInput.

    devices: the number of each summary's device in messages; by default 0, 1, and so on.
    """
    first, devices = summaries[0], devices or range(len(summaries))
    for device, one in zip(devices, summaries, strict=True):
        if one.input_names != first.input_names:
            raise BadInput(
                f"data: devices {devices[0]} and {device} have different columns; use the same columns in "
                "the same order"
            )
        if one.encoder != first.encoder:
            raise BadInput(
                f"data.encoder: is {described(first.encoder)} at device {devices[0]}, but "
                f"{described(one.encoder)} at device {device}; use the same shape and model everywhere"
            )
        if one.common_test != first.common_test:
            raise BadInput(
                f"data.test_file = {data.test_file}: devices {devices[0]} and {device} have different data; "
                "use the same file on all hosts, or write {device} in its name"
            )
    form = common_form({f"device {device}": one.form for device, one in zip(devices, summaries, strict=True)})
    columns, notes, warnings = (
        agree_on_columns([one.columns for one in summaries], data, devices) if first.columns else ((), [], [])
    )
    unscaled = [column.name for column in columns if column.limits]
    num_train = sum(one.num_train for one in summaries)
    # A row at this distance adds a quarter to the variance of all, so it cannot decide a fit.
    max_deviations = max(LEAST_REACH, sqrt(num_train) / 2) if any(one.min_rows for one in summaries) else 0
    if max_deviations and data.standardise:
        columns = tuple(with_limits(column, max_deviations) for column in columns)
    labels, of_labels = _agree_on_labels(summaries, data, devices)
    label_scaling, are_labels_unscaled = _label_scaling(summaries)
    others_unscaled = ["the labels"] if are_labels_unscaled else []
    names = first.output_names if len(first.output_names) >= labels.num_outputs and not labels.classes else ()
    if data.is_users and not form.is_problem:
        shown = [*map(str, labels.classes or names)][: labels.num_outputs]
        listed = ", ".join(shown[:NUM_SHOWN]) + ", …" * (len(shown) > NUM_SHOWN)
        notes.append(f"labels: {labels.meaning}{listed and f' ({listed})'}")
    if is_private and (form.varies or form.is_collated):
        notes.append(
            "private steps collate each training sample alone, so none is padded or mixed with another"
        )
    if len(summaries) > 1 and len({one.fingerprint for one in summaries}) == 1:
        warnings.append(IDENTICAL_SITES)
    if first.encoder:
        notes.insert(0, f"encoder: {described(first.encoder)}")
    if first.model_revision:
        notes.append(f"pretrained model: revision {first.model_revision}")
    pretrained = None
    if first.saved_head:
        pretrained, head_notes, head_warnings = match_head(
            first.saved_head, labels, names[: labels.num_outputs]
        )
        notes, warnings = [*notes, *head_notes], [*warnings, *head_warnings]
    pixels = None
    if counts := [one.pixels for one in summaries if one.pixels is not None]:
        pixels, pixel_notes, pixel_warnings = agree_on_pixels(counts, data, devices)
        notes, warnings = [*notes, *pixel_notes], [*warnings, *pixel_warnings]
        unscaled += [] if pixels.ranges else ["the pixels"]
    scaling = None
    if parts := [(1, one.integers) for one in summaries if one.integers]:
        mean, deviation = pooled(parts)
        # Centring would turn the zeros that pad a batch into a signal.
        scaling = (0.0, hypot(mean, deviation) or 1) if form.varies else (mean, deviation or 1)
        notes.append(f"integers x become floats: (x - {scaling[0]:.6g}) / {scaling[1]:.6g}")
        others_unscaled += ["the samples"] if _lacks_scale(parts) else []
    _require_large_site(summaries, [*unscaled, *others_unscaled])
    warnings += [
        f"{subject} are not scaled, since no site has enough rows that vary; unless they are near 1, divide "
        "them by a constant, or declare their range in a data dictionary"
        for subject in others_unscaled
    ]
    return Schema(
        form=SampleForm(shape=(sum(column.num_features for column in columns),)) if columns else form,
        labels=labels,
        num_train=num_train,
        class_shares=_class_shares(summaries, labels),
        label_scaling=label_scaling,
        columns=columns,
        encoder=first.encoder,
        model_revision=first.model_revision,
        pretrained=pretrained,
        pixels=pixels,
        finds_stray_quotes=True,
        keeps_frozen_statistics=True,
        decoding_version=data.decoding_version,
        integer_scaling=scaling,
        max_deviations=max_deviations,
        input_names=first.input_names,
        output_names=names[: labels.num_outputs],
        notes=(*dict.fromkeys(line for one in summaries for line in one.notes), *notes),
        warnings=(*dict.fromkeys(line for one in summaries for line in one.warnings), *warnings, *of_labels),
    )


def common_form(forms: Mapping[str, SampleForm]) -> SampleForm:
    """Return the form that the samples of some sets, by name, have in common; raises BadInput."""
    (first_name, first), *others = forms.items()
    are_tokens = first.dtype == "int64" and len(first.shape) == 1  # each set may be padded to its own length
    varies = any(form.varies or (are_tokens and form != first) for form in forms.values())
    for name, form in others:
        if form.dtype != first.dtype or (form.shape != first.shape and not varies):
            raise BadInput(
                f"data: samples of {first_name} are {first.dtype} of shape {first.shape}, those of {name} "
                f"{form.dtype} of shape {form.shape}; give both the same features"
            )
    is_normalised = any(form.is_normalised for form in forms.values())
    return first.model_copy(update={"varies": varies, "is_normalised": is_normalised})


def _agree_on_labels(
    summaries: Sequence[DataSummary], data: Data, devices: Sequence[int]
) -> tuple[LabelCode, list[str]]:
    first, is_table = summaries[0], data.kind == "table"
    counts = add_counts([one.labels for one in summaries])
    has_classes = bool(data.classes) and not is_custom(data.kind)
    if has_classes:
        counts = _with_classes(counts, data)
    elif counts.min_count and not (counts.values or counts.largest):
        raise BadInput(
            f"data.classes: each class has fewer than {counts.min_count} rows at each site, so no site names "
            "it; list all classes"
        )
    labels, warnings = agree_on_labels(
        counts,
        first.label_kind,
        are_names=is_table,
        match_case=data.match_case or not is_table,
        where=data.file or "data",
    )
    if first.label_kind == "classes" and len(counts.values) == 1:
        warnings.append("labels: all samples have the same class, so the score is meaningless")
    is_declared = has_classes or bool(
        first.output_names or match_names(data.label_columns or ("label", "y"), data.categories)
    )
    if (
        first.label_kind == labels.kind == "classes"
        and (is_table or is_custom(data.kind))
        and not is_declared
    ):
        warnings += measurement_warnings(counts, are_names=is_table)
    warnings += _numbers_beside_names(summaries, devices)
    if is_table and labels.kind == "classes" and not has_classes:
        warnings += unlike_codes({device: one.labels for device, one in zip(devices, summaries, strict=True)})
    for device, one in zip(devices, summaries, strict=True):
        if one.output_names != first.output_names and not is_table:  # as two ImageFolders that lack a class
            raise BadInput(
                f"data: devices {devices[0]} and {device} have different lists of classes; give both the "
                "same list, or labels as text"
            )
        if labels.kind not in ("classes", "tokens") and one.labels.shape != first.labels.shape:
            raise BadInput(
                f"data: the labels of device {devices[0]} have the shape {first.labels.shape}, those of "
                f"device {device} {one.labels.shape}; give both the same"
            )
    return labels, warnings


def estimated_classes(summary: DataSummary, labels: LabelCode) -> ClassSizes:
    """Return the training rows of each class. Those that a site may withhold get half of its limit."""
    if not (summary.labels.min_count and summary.num_train):
        return summary.train_classes
    index = class_indexer(labels)
    counted = {index(label) for label, _ in summary.train_classes}
    others = [one for k, one in enumerate(labels.classes or range(labels.num_outputs)) if k not in counted]
    return (*summary.train_classes, *((one, summary.labels.min_count // 2) for one in others))


def _class_shares(summaries: Sequence[DataSummary], labels: LabelCode) -> tuple[float, ...]:
    """Return the frequency of each class. One without samples counts as if it had one."""
    if not any(one.train_classes for one in summaries):
        return ()
    index = class_indexer(labels)
    sizes = [0] * labels.num_outputs
    for label, size in (pair for one in summaries for pair in estimated_classes(one, labels)):
        sizes[index(label)] += size
    total = sum(sizes)
    return tuple(max(size, 1) / total for size in sizes)


def _label_scaling(summaries: Sequence[DataSummary]) -> tuple[tuple[tuple[float, float], ...], bool]:
    """Return each label's mean and standard deviation over all sites, and whether any scale is unknown."""
    sites = [[(one.num_train, moments) for moments in one.label_moments] for one in summaries]
    outputs = list(zip(*filter(None, sites), strict=False))
    scaling = tuple((mean, deviation or 1) for mean, deviation in map(pooled, outputs))
    return scaling, any(map(_lacks_scale, outputs))


def _lacks_scale(parts: Sequence[tuple[int, Moments]]) -> bool:
    """Return whether the standard deviation is unknown because sites have withheld it for privacy."""
    return not pooled(parts)[1] and any(moments.is_withheld for _, moments in parts)


def _require_large_site(summaries: Sequence[DataSummary], unscaled: Sequence[str]) -> None:
    """Raise BadInput if values cannot be normalised because all sites are too small to share statistics."""
    if unscaled and all(one.num_train < one.min_rows for one in summaries):
        raise BadInput(
            f"data: no site has the {min(one.min_rows for one in summaries)} training rows that it needs to "
            f"send the scale of {listed(unscaled)}; declare the ranges in a data dictionary or in "
            "data.image_range, or let a site policy lower min_count"
        )


def _with_classes(counts: LabelCounts, data: Data) -> LabelCounts:
    """Return the counts with all of `data.classes`, also those without a sample; raises BadInput."""
    if not (counts.values or counts.min_count):
        raise BadInput(f"data.classes: the labels of {data.file} are not classes; remove this setting")
    names = {value_key(name, match_case=data.match_case): name for name in data.classes}
    found = {value_key(value, match_case=data.match_case): str(value) for value, _ in counts.values}
    if unknown := [found[key] for key in found if key not in names]:
        raise BadInput(
            f"data.classes: lacks {listed(unknown)} of {data.file}; add them, or correct these rows"
        )
    lacking = tuple((key if isinstance(key, int) else names[key], 0) for key in names if key not in found)
    return (
        add_counts([counts, counts.model_copy(update={"num_samples": 0, "values": lacking})])
        if lacking
        else counts
    )


def _numbers_beside_names(summaries: Sequence[DataSummary], devices: Sequence[int]) -> list[str]:
    """Return a warning if some sites seem to write 0 and 1 for what others call no and yes."""
    keys = [{value_key(value) for value, _ in one.labels.values} for one in summaries]
    numbers, names = (
        [device for device, found in zip(devices, keys, strict=True) if set(map(type, found)) == {kind}]
        for kind in (int, str)
    )
    return [
        f"labels are numbers at device {one} and names at device {other}, and count as different classes; "
        "if they mean the same, use the same labels on all devices"
        for one, other in zip(numbers[:1], names[:1], strict=False)
    ]
