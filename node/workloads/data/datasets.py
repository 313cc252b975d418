"""The data of a device: opened, summarised for the agreement with all others, then encoded as agreed."""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache, partial
from math import prod
from pathlib import Path
from threading import Lock
from typing import NamedTuple

import numpy as np
import torch

from node.host.array_cache import cached_text
from node.host.turns import current_turn, once
from node.learning.inputs import Inputs
from node.learning.model.label_scaling import label_scaling
from node.learning.source import ClientSamples, InMemory, OnDemand, Owners, SampleSource, Share
from node.learning.task import EVALUATION_BATCH, Samples, evaluation_batch
from node.workloads.data.image_reader import ImageUse, decoded, with_pixel_encoding
from node.workloads.data.integers import for_model, inspect_integers
from node.workloads.data.kept_batches import KeptBatches
from node.workloads.data.kinds.built_in import find_built_in
from node.workloads.data.kinds.custom import find_custom, takes_device, with_clients_of_function
from node.workloads.data.kinds.image_folder import find_images
from node.workloads.data.kinds.leaf import find_leaf
from node.workloads.data.kinds.problems import find_problems
from node.workloads.data.kinds.table import find_table
from node.workloads.data.labels import class_sizes, label_encoder, label_moments
from node.workloads.data.reader import Array, Found, Reader, fingerprint
from node.workloads.data.recipe_split import for_earlier_model, plain_splits, unfit_warning
from node.workloads.data.scored_rows import dealt_rows, owned_rows, stratified_parts
from node.workloads.data.shared_source import SharedSamples, SharedSource
from node.workloads.data.sharing import sharing_warnings
from node.workloads.data.split import (
    HasTestSet,
    Split,
    split,
    usable_split_seed,
    usable_validation_marks,
    validation_marks,
)
from node.workloads.data.unlike_sets import unlike_columns, unlike_samples
from node.workloads.encoders.pretrained import require_images
from node.workloads.encoders.reader import encode_images, encoder_use
from node.workloads.pretrained.build import pinned
from node.workloads.pretrained.head import saved_head
from node.workloads.pretrained.hub import revision_of
from node.workloads.pretrained.images import image_format, takes_images
from node.workloads.pretrained.texts import truncated_texts
from protocol.data.class_weights import (
    balanced_weights,
    class_weights,
    decision_offsets,
    with_balanced_weights,
)
from protocol.data.dictionary import DeclaredData
from protocol.data.identifiers import without_identifiers
from protocol.data.labels import LabelKind, add_counts
from protocol.data.pixels import agree_on_pixels
from protocol.data.private import agreed_schema, unscaled_warnings
from protocol.data.schema import DataSummary, Schema, common_form
from protocol.data.schema_fit import check_fit
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.base.site_files import is_per_device, of_device
from protocol.experiment.evaluation import devices_with_parts, reads_only_test_file
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import learners, num_clients
from protocol.experiment.sections.learning import Data, Model
from protocol.experiment.workers import worker_size
from protocol.host.cgroup import free_memory_bytes
from protocol.partition import Indices, Labels, partition, too_few_samples
from protocol.stored.evaluated_run import evaluated_data
from protocol.stored.fixed_schema import as_declared, fixed_schema

_opening = Lock()
"""Threads of one process open the same data once."""


class _Prepared(NamedTuple):
    """What all devices with the same data share."""

    samples: Reader
    """The encoded training samples."""
    test: Callable[[], SampleSource]
    test_rows: Indices
    parts: list[Indices]
    """The indices of each device's training samples."""
    owners: Owners | None
    warnings: tuple[str, ...]


@dataclass(frozen=True, eq=False)
class DeviceData:
    """The data that a device has opened: its own, or the common data, of which it trains on a part."""

    experiment: Experiment
    device: int
    found: Found
    rows: Split
    summary: DataSummary

    @property
    def is_lazy(self) -> bool:
        """Whether training samples are read on demand."""
        return self.found.samples.is_lazy

    def share(self, schema: Schema) -> Share:
        """Return the samples that the device trains and tests on; raises BadInput.

        A base station never trains, but needs samples to check the model and to count its operations.
        """
        experiment, training = self.experiment, learners(self.experiment)
        prepare = DeviceData._prepare
        prepared = prepare(self, schema) if self.summary.is_local else once(prepare, self, schema)
        samples, test, test_rows, parts, owners, of_partition = prepared
        warnings = list(of_partition)
        mine = self.rows.train
        if not self.summary.is_local:
            mine = mine[parts[max(self.device, training.start)]]
        weighted = experiment.training.device_weights == "samples" and experiment.aggregation.kind != "none"
        is_held_out = self._held_out_for_validation(mine, parts, warnings.append)
        is_scaled = experiment.scales_labels and schema.label_scaling
        scaling = label_scaling(experiment, schema) if is_scaled else []
        radius = 2 * schema.max_deviations
        validation_groups = test_groups = None
        if experiment.has_verdict:
            own_test = test_rows[owners.rows[self.device]] if owners else test_rows
            validation_groups, test_groups = held_out_groups(self.found, mine, mine[is_held_out], own_test)

        def read(part: Indices) -> SampleSource:
            return self._source(samples, self.rows.train[part], schema)

        return Share(
            self._source(samples, mine[~is_held_out], schema),
            test(),
            weight=len(mine) * num_clients(experiment) / schema.num_train if weighted else 1.0,
            class_weights=once(DeviceData._balanced_weights, self, schema)
            if experiment.task.balances_classes and not (self.summary.is_local or experiment.hides_statistics)
            else class_weights(experiment, schema),
            decision_offsets=decision_offsets(experiment, schema),
            label_deviations=tuple(deviation for _, deviation in scaling),
            label_range=tuple((centre, radius * scale) for centre, scale in scaling if radius),
            validation=self._source(samples, mine[is_held_out], schema) if is_held_out.any() else None,
            validation_groups=validation_groups,
            test_groups=test_groups,
            all_rows=self._source(samples, self._all_rows(mine), schema)
            if experiment.has_final_rounds
            else None,
            clients=ClientSamples(parts[training.start :], read) if experiment.data.clients else None,
            owners=owners,
            test_part=None if owners else self._test_part(schema),
            warnings=tuple(warnings),
        )

    def _test_part(self, schema: Schema) -> Indices | None:
        """Return the device's part of a common test set; None if it scores all rows."""
        if self.summary.has_own_test or not (parts := once(DeviceData._test_parts, self, schema)):
            return None
        devices = devices_with_parts(self.experiment)
        return parts[(devices.index(self.device) if self.device in devices else self.device) % len(parts)]

    def _test_parts(self, schema: Schema) -> list[Indices]:
        max_parts = len(devices_with_parts(self.experiment))
        if max_parts < 2 or schema.labels.kind not in ("classes", "probabilities"):
            return []
        return stratified_parts(self._test_classes(schema), max_parts, self.experiment.seed)

    def _test_classes(self, schema: Schema) -> Labels:
        labels = label_encoder(schema.labels)((self.found.test or self.found.samples).labels(self.rows.test))
        return labels if labels.ndim == 1 else labels.argmax(1)

    def _dealt_rows(self, schema: Schema, parts: Sequence[Indices]) -> Owners | None:
        """Split the test set to match each client's class distribution; return None if it is not split."""
        if not self.experiment.has_own_test_mix or self.summary.is_local or not len(self.rows.train):
            return None
        if (classes := self.classes(schema)) is None:
            return None
        return dealt_rows(classes, parts, self._test_classes(schema), self.experiment.seed)

    def _all_rows(self, mine: Indices) -> Indices:
        """Return the indices of the rows on which the device trains in the final rounds.

        These are its own and its part of the held-out test rows, but none of a test set that the user gave.
        """
        if self.found.test is not None or self.found.is_test is not None:
            return mine
        if self.summary.is_local:
            return np.union1d(mine, self.rows.test)
        training = learners(self.experiment)
        return np.union1d(mine, self.rows.test[max(self.device - training.start, 0) :: len(training)])

    def _held_out_for_validation(
        self, mine: Indices, parts: Sequence[Indices], tell: Callable[[str], None]
    ) -> Array:
        """Mark the validation samples among the rows of this device; raises BadInput if none would train.

        parts: as `parts` returns them, so that no other device is left without training rows either.
        tell: gets a warning if the marks are drawn again for that.
        """
        experiment = self.experiment
        if not experiment.validation.is_on or self.device not in learners(experiment):
            return np.zeros(len(mine), np.bool_)
        by, has_classes = self.rows.validate_by, self.summary.label_kind == "classes"
        mark = partial(validation_marks, self.found, experiment=experiment, by=by, has_classes=has_classes)
        if by == "samples" or experiment.data.partition == "groups":
            return mark(mine)
        # Other devices may have rows of the same groups, or of the same times.
        if by == "time" or experiment.data.min_groups > 1:
            marks = np.isin(mine, self.rows.train[mark(self.rows.train)])
            return mark(mine) if marks.all() else marks
        held_out = usable_validation_marks(self.found, self.rows.train, parts, experiment, tell)
        marks = np.isin(mine, self.rows.train[held_out])
        if marks.all():
            raise BadInput(
                f"validation.fraction = {experiment.validation.fraction:g}: holds out all groups of device "
                f'{self.device}; lower it, or set data.partition = "groups"'
            )
        return marks

    def _balanced_weights(self, schema: Schema) -> tuple[float, ...]:
        """Return the weights for common data, whose partition every device knows."""
        samples, train = self.found.samples, self.rows.train
        parts = filter(len, self.parts(schema))
        sizes = (class_sizes(samples, train[part], self.summary.labels) for part in parts)
        return balanced_weights(sizes, schema.labels, self.experiment)

    def _prepare(self, schema: Schema) -> _Prepared:
        """Do the part of `share` that is the same for all devices with these data."""
        warnings: list[str] = []
        found = self._found(schema)
        parts = self.parts(schema, warnings.append)
        samples = found.samples.encoded(schema.columns)
        reader = samples if found.test is None else found.test.encoded(schema.columns)
        owners, rows = owned_rows(found, self.rows, parts, self.experiment.data) or (None, self.rows.test)
        owners = owners or self._dealt_rows(schema, parts)
        if num_left_out := len(self.rows.test) - len(rows):
            warnings.append(
                f"the scores leave out {num_left_out:,} of {len(self.rows.test):,} test rows, whose groups "
                "belong to no client"
            )
        test: Callable[[], SampleSource] = partial(self._source, reader, rows, schema)
        if decoded(reader, schema.pixels).is_lazy:
            test = partial(replace, self._kept_in_memory(test()))
        elif current_turn() and not self.summary.is_local:
            test = partial(SharedSource, SharedSamples(test, len(rows)))
        return _Prepared(samples, test, rows, parts, owners, tuple(warnings))

    def _kept_in_memory(self, test: SampleSource) -> OnDemand:
        """Return a lazy test set that keeps its batches; all devices use a quarter of the free memory."""
        assert isinstance(test, OnDemand)
        num_sharing = 1 if self.summary.is_local else worker_size(self.experiment)
        max_bytes = free_memory_bytes() * num_sharing // (4 * self.experiment.devices)
        return replace(test, read=KeptBatches(test.read, max_bytes))

    def parts(self, schema: Schema, tell: Callable[[str], None] | None = None) -> list[Indices]:
        """Return the training indices of each device or client with these data; tell: as in `partition`."""
        experiment, data, num_train = self.experiment, self.experiment.data, len(self.rows.train)
        if self.summary.is_local:
            return [np.arange(self.summary.num_train)]
        if is_custom(data.partition):
            labels = self._labels(schema)
        elif data.partition not in ("shards", "dirichlet"):
            labels = np.zeros(num_train, np.int64)
        elif (classes := self.classes(schema)) is not None:
            labels = classes
        else:
            raise BadInput(
                f"data.partition = {data.partition}: needs classes, and the labels are "
                f"{schema.labels.meaning}; use iid, quantity or groups"
            )
        groups, num_empty = self.rows.groups, experiment.aggregation.num_base_stations
        return partition(
            labels,
            num_empty + num_clients(experiment),
            data,
            seed=experiment.seed,
            groups=groups,
            num_empty=num_empty,
            tell=tell,
            remember=cached_text,
        )

    def classes(self, schema: Schema) -> Labels | None:
        """Return the class of each training sample, or its most likely one; None if it has no single one."""
        if schema.labels.kind not in ("classes", "probabilities"):
            return None
        labels = self._labels(schema)
        return labels if labels.ndim == 1 else labels.argmax(1)

    def example(self, schema: Schema, num_samples: int = 2) -> Inputs:
        """Return the model's inputs for some training samples."""
        samples = self._found(schema).samples.encoded(schema.columns)
        return self._source(samples, self.rows.train[:num_samples], schema).whole().x

    def _found(self, schema: Schema) -> Found:
        """Return the samples as the run reads them; one of an earlier release may crop images otherwise."""
        experiment, model = self.experiment, self.experiment.pretrained_classifier
        if experiment.data.has_encoder and self.found.has_images:
            return encode_images(self.found, experiment.data, schema.pixels)
        if not model or experiment.data.kind != "image_folder" or schema.pretrained:
            return self.found
        as_begun = experiment.model_copy(update={"model": pinned(model, schema)})
        return open_data(as_begun, self.summary.label_kind, self.device).found

    def _labels(self, schema: Schema) -> Labels:
        return label_encoder(schema.labels)(self.found.samples.labels(self.rows.train))

    def _source(self, reader: Reader, rows: Indices, schema: Schema) -> SampleSource:
        reader, encode, form = decoded(reader, schema.pixels), label_encoder(schema.labels), schema.form
        model = self.experiment.model

        def as_samples(x: Inputs, y: Array) -> Samples:
            return Samples(for_model(x, model, schema), torch.from_numpy(encode(y)))

        def read(some: Indices, seed: int) -> Samples:
            return as_samples(*reader.read(some, seed))

        def read_isolated(some: Indices, seed: int) -> list[Samples]:
            return [as_samples(x, y) for x, y in reader.read_isolated(some, seed)]

        if not reader.is_lazy:
            return InMemory(*read(rows, 0))
        is_vector = form.dtype == "float32" and len(form.shape) == 1 and not form.varies
        size = evaluation_batch(len(rows), prod(form.shape)) if is_vector else EVALUATION_BATCH
        return OnDemand(read, read_isolated, rows, size)


def is_local(experiment: Experiment) -> bool:
    """Say whether each device has data of its own; imports the file of a user's function. Raises BadInput."""
    data = experiment.data
    has_own = takes_device(data, experiment.seed) if is_custom(data.kind) else is_per_device(data.file)
    return has_own and not data.clients


def open_data(
    experiment: Experiment, label_kind: LabelKind, device: int = 0, *, encodes_pixels: bool = True
) -> DeviceData:
    """Open and check the data of a device for a task; downloads nothing. Raises BadInput.

    encodes_pixels: False for a run that began with release 0.3.
    """
    experiment = with_clients_of_function(experiment)
    request = _Request(
        for_earlier_model(experiment),
        experiment.seed,
        label_kind,
        device if is_local(experiment) else None,
        experiment.devices,
        experiment.model.takes_floats,
        experiment.pretrained_classifier,
        experiment.task.has_problems,
        encodes_pixels,
        experiment.privacy.is_on,
        experiment.model if experiment.data.is_users and not is_custom(experiment.task.kind) else None,
        reads_only_test_file(experiment, device),
        _num_learners(experiment),
    )
    with _opening:
        found, rows, summary = _open_as_possible(request, experiment)
    summary = summary.model_copy(update={"model_revision": revision_of(experiment.model)})
    if summary.is_local and device not in learners(experiment):
        unused = f"device {device} uses its data only for testing, since aggregation.server_trains = false"
        if experiment.aggregation.num_relays:
            unused = f"device {device} does not train on its data, since it is one of aggregation.relays"
        summary = summary.model_copy(update={"num_train": 0, "notes": (*summary.notes, unused)})
    elif experiment.scales_labels:
        moments = label_moments(found.samples.labels(rows.train))
        summary = summary.model_copy(update={"label_moments": moments})
    elif experiment.task.balances_decisions or (summary.is_local and experiment.task.balances_classes):
        sizes = class_sizes(found.samples, rows.train, summary.labels)
        summary = summary.model_copy(update={"train_classes": sizes})
    if experiment.hides_statistics and not isinstance(experiment.data, DeclaredData):
        warnings = (*summary.warnings, *unscaled_warnings(summary, experiment.data))
        summary = summary.model_copy(update={"warnings": warnings})
    return DeviceData(experiment, device, found, rows, summary)


def open_all(
    experiment: Experiment, label_kind: LabelKind, *, may_lack_sites: bool = False
) -> tuple[list[DeviceData], Schema]:
    """Open the common data, or those of each device if all are on this host; return them and their schema.

    may_lack_sites: whether sites whose file is not here are left out, and expected to be like the others.
    """
    experiment = as_declared(experiment)
    everyone = range(experiment.devices if is_local(experiment) else 1)
    devices = list(everyone)
    if may_lack_sites:
        devices = [one for one in devices if os.path.lexists(of_device(experiment.data.file, one))] or devices
    opened = [open_data(experiment, label_kind, device) for device in devices]
    summaries = [one.summary for one in opened]
    if experiment.is_evaluation:
        schema = evaluated_data(experiment).encoding
        require_fit(summaries[0], schema, experiment)
    elif given := fixed_schema(experiment):
        if not experiment.data.schema_from:
            require_fit(summaries[0], given, experiment)
        num_train = sum(one.num_train for one in summaries)
        found = dict.fromkeys(line for one in summaries for line in one.warnings if given.dictionary)
        schema = given.model_copy(update={"num_train": num_train, "warnings": (*given.warnings, *found)})
    else:
        schema = agreed_schema(summaries, experiment, devices)
    if len(devices) < len(everyone):
        schema = schema.model_copy(update={"num_train": schema.num_train * len(everyone) // len(devices)})
    return opened, with_balanced_weights(schema, summaries, experiment)


def require_fit(summary: DataSummary, schema: Schema, experiment: Experiment) -> None:
    """Raise BadInput if the data do not fit the schema of `data.schema_from` or `model.start_from`."""
    try:
        check_fit(summary, schema, experiment.data)
    except BadInput as error:
        source = f"model.start_from = {experiment.model.start_from}"
        if experiment.data.schema_from:
            source = f"data.schema_from = {experiment.data.schema_from}"
        raise BadInput(f"{source}: the data set {error}") from error


def forget_data() -> None:
    """Open data anew from now on: in a process that lives longer than a run, files may have changed."""
    _open.cache_clear()


class _Request(NamedTuple):
    """All that opened data depend on."""

    data: Data
    seed: int
    wanted: LabelKind
    site: int | None
    """The device whose own data these are; None for common data."""
    num_devices: int
    takes_floats: bool
    pretrained: Model | None
    has_problems: bool
    encodes_pixels: bool
    is_private: bool
    model: Model | None
    """The model, if a built-in task passes a user's samples to it."""
    is_test_only: bool
    """Whether the test file stands in for a missing training file."""
    num_learners: int
    """The devices that train on these data; 0 if an unusable split is not to be drawn again."""


def _num_learners(experiment: Experiment) -> int:
    """Return `_Request.num_learners`. At a site, the split of a recipe gives way instead of being redrawn."""
    if not is_local(experiment):
        return num_clients(experiment)
    return 0 if any(plain_splits(experiment)) else 1


def _open_as_possible(request: _Request, experiment: Experiment) -> tuple[Found, Split, DataSummary]:
    """Open the data; a split that the recipe chose gives way if it is all that they fail on."""
    try:
        return _open(request)
    except BadInput as error:
        if isinstance(error, HasTestSet) and "data.test_by" in experiment.recipe_keys:
            return _open(request._replace(data=request.data.model_copy(update={"test_by": "samples"})))
        for data in plain_splits(experiment):
            with suppress(BadInput):
                found, rows, summary = _open(request._replace(data=data))
                if experiment.data.group not in set(found.unmatched_ignores) - set(experiment.data.ignore):
                    warning = unfit_warning(experiment.data, of_device(data.file, request.site or 0))
                    return found, rows, summary.model_copy(update={"warnings": (warning, *summary.warnings)})
        raise


@cache
def _open(request: _Request) -> tuple[Found, Split, DataSummary]:
    data, wanted, site = request.data, request.wanted, request.site
    num_devices, pretrained = request.num_devices, request.pretrained
    if site is not None and data.partition != "iid":
        raise BadInput(
            f"data.partition = {data.partition}: each device has its own data; remove this setting"
        )
    first, second = (Path(of_device(data.file, device)) for device in range(2))
    if site == 0 and not request.is_test_only and not os.path.lexists(first) and os.path.lexists(second):
        raise BadInput(
            f"{first}: there is no such file, but {second.name}; number the files from 0, like the devices"
        )
    found, pixels = _find(request), None
    if data.holdout and found.is_test is None and (found.test is not None or data.test_file):
        # Marks without a test row keep `split` from drawing a test set.
        found = replace(found, test=None, is_test=np.zeros(len(found.samples), np.bool_))
    if request.encodes_pixels:
        found, pixels = with_pixel_encoding(found, data, is_private=request.is_private)
    if data.has_encoder and pixels is not None:
        found = encode_images(found, data, agree_on_pixels([pixels], data)[0])
    max_samples = data.max_samples if site is None else -(-data.max_samples // num_devices)
    file = of_device(data.file, site or 0)
    whose = "" if site is None else f"device {site}" + f" ({file})" * bool(file)

    def draw(seed: int) -> Split:
        return split(
            found,
            data,
            seed=seed,
            max_samples=max_samples,
            site=whose,
            num_devices=num_devices,
            has_classes=wanted == "classes",
        )

    rows = draw(request.seed)
    redrawn: list[str] = []
    seed = usable_split_seed(found, rows, draw, data, seed=request.seed, num_learners=request.num_learners)
    if seed != request.seed:
        rows = draw(seed)
        reason = too_few_samples(data, request.seed)
        redrawn.append(
            f"the test set of {whose or file or 'the data'}: {reason}, so it is drawn again; runs with other "
            "devices or another partition, such as a centralized baseline, may be tested on other rows"
        )
    small = []
    if site is not None and not request.is_test_only and len(rows.train) < data.min_samples_per_device:
        small = [f"{whose} has fewer than {data.min_samples_per_device} training samples"]
    if found.test is None:
        scans = [found.samples.scan(np.concatenate((rows.train, rows.test)), wanted)]
    elif request.is_test_only:
        scans = [found.test.scan(rows.test, wanted)]
    else:
        scans = [found.samples.scan(rows.train, wanted), found.test.scan(rows.test, wanted)]
    columns, unlike = found.samples.count_columns(rows.not_held_out), list[str]()
    if found.test is not None and data.is_users and not request.is_test_only:
        unlike += unlike_samples(
            scans[0], scans[1], data, has_classes=wanted == "classes", is_local=site is not None
        )
        unlike += unlike_columns(columns, found.test.count_columns(rows.test))
    withheld: list[str] = []
    if site is not None and not isinstance(data, DeclaredData):  # with a dictionary, no counts are sent
        columns, withheld = without_identifiers(columns, data)
    integers, unscaled = None, list[str]()
    if (
        scans[0].form.dtype == "int64"
        and (data.kind == "table" or is_custom(data.kind))
        and not request.has_problems
    ):
        integers, unscaled = inspect_integers(
            found.samples, rows.train, data, request.model, is_private=request.is_private
        )
    beyond = Path(of_device(data.file, num_devices))
    is_left_out = site == 0 and is_per_device(data.file) and beyond.exists()
    left_out = [f"{beyond.name} is not used, since devices = {num_devices}"] * is_left_out
    replaced = [f"data.holdout = {data.holdout:g}: training rows replace the test set"] * bool(data.holdout)
    where = "data" if site is None else f"data of device {site}"
    has_common_test = data.test_file and found.test is not None and not is_per_device(data.test_file)
    form = common_form({"the training set": scans[0].form, "the test set": scans[-1].form})
    summary = DataSummary(
        is_local=site is not None,
        fingerprint=fingerprint([scan.fingerprint for scan in scans], rows.groups, found.is_test),
        common_test=scans[-1].fingerprint if has_common_test else "",
        num_train=len(rows.train),
        num_test=len(rows.test),
        form=form.model_copy(update={"is_normalised": data.is_users and scans[-1].form.is_normalised}),
        columns=columns,
        pixels=pixels,
        integers=integers,
        encoder=encoder_use(found),
        label_kind=wanted,
        labels=add_counts([scan.counts for scan in scans]),
        input_names=found.input_names,
        output_names=found.output_names,
        saved_head=saved_head(pretrained) if pretrained else None,
        notes=(*found.notes, *(line for scan in scans for line in scan.notes), *replaced),
        warnings=(
            *found.warnings,
            *(line for scan in scans for line in scan.warnings),
            *(() if request.is_test_only else rows.warnings or sharing_warnings(found, rows, data, wanted)),
            *redrawn,
            *small,
            *unlike,
            *withheld,
            *unscaled,
            *left_out,
            *(truncated_texts(found, rows.train, rows.test, pretrained, where) if pretrained else ()),
        ),
    )
    return found, rows, summary


def _find(request: _Request) -> Found:
    data, seed, site, pretrained = request.data, request.seed, request.site, request.pretrained
    takes_floats, has_problems = request.takes_floats, request.has_problems
    of_texts = pretrained if pretrained and not takes_images(pretrained) else None
    if is_custom(data.kind):
        use: ImageUse = "pretrained" if pretrained else "built-in" if takes_floats else "own"
        image_use = use if request.encodes_pixels and not (of_texts or has_problems) else None
        return find_custom(data, seed, site, of_texts, has_problems=has_problems, image_use=image_use)
    file = of_device(data.file, site or 0)
    test_file = "" if data.holdout else of_device(data.test_file, site or 0)
    if request.is_test_only:
        file = test_file
    mine = data.model_copy(update={"file": file, "test_file": test_file})
    match data.kind:
        case "table":
            return find_table(file, test_file, data, request.wanted, of_texts, takes_floats=takes_floats)
        case "image_folder" if network := (None if of_texts else pretrained) or data.pretrained_encoder:
            require_images(network)
            images = image_format(network)
            resized = mine.model_copy(update={"image_size": images.side})
            return find_images(resized, images.fit, is_own=site is not None)
        case "image_folder":
            return find_images(mine, is_own=site is not None)
        case "problems":
            return find_problems(mine)
        case "leaf":
            return find_leaf(mine, takes_floats=takes_floats)
        case _:
            return find_built_in(mine, seed)


def held_out_groups(
    found: Found, own: Indices, validation: Indices, test: Indices
) -> tuple[Indices | None, Indices | None]:
    """Return the numbered groups of the validation rows and of the test rows.

    A paired test must not treat the rows of a group as independent.
    Both are None unless a device's own rows have several groups: a single person's device predicts for
    that person, so its rows are what varies.
    """
    groups = found.groups
    if groups is None or (groups[own] == groups[own[:1]]).all():
        return None, None
    of_test = groups if found.test is None else found.test_groups
    return _numbered(groups[validation]), None if of_test is None else _numbered(of_test[test])


def _numbered(groups: Array) -> Indices:
    return np.unique(groups, return_inverse=True)[1].astype(np.int64)
