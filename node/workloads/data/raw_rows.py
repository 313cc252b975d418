"""Raw rows for a prediction become batches of inputs, in the way that the training samples did."""

import os
from collections.abc import Iterable, Iterator, Mapping, Sized
from contextlib import chdir
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from pathlib import Path
from zipfile import BadZipFile

import numpy as np
import torch

from node.learning.inputs import Inputs
from node.learning.task import EVALUATION_BATCH, evaluation_batch
from node.workloads.data.collate import LABEL_KEYS, Collate, Item, collate, stack_samples, without_label
from node.workloads.data.image_reader import Inspection, is_pil_image
from node.workloads.data.items import probed_rows
from node.workloads.data.kinds.custom import as_items, in_order
from node.workloads.data.kinds.image_folder import SUFFIXES, files_below
from node.workloads.data.kinds.leaf import leaf_samples, read_leaf
from node.workloads.data.reader import Array, as_numpy, form_of
from node.workloads.encoders.columns import joined, other_columns, scaled_vectors
from node.workloads.encoders.encoder import Encoder, Samples
from node.workloads.encoders.reader import truncation_warning as encoder_truncation
from node.workloads.images.catalogue import IMAGE_SETS
from node.workloads.images.decoding import ImageSource, decode
from node.workloads.images.high_depth import Raster
from node.workloads.pretrained.images import image_format
from node.workloads.pretrained.processor import Fit
from node.workloads.pretrained.texts import count_truncated, tokenise, truncation_warning
from node.workloads.tables.table import encode_rows, texts_of_rows
from protocol.components.loader import change_folder
from protocol.data.columns import Column
from protocol.data.encoder import SAMPLES, described
from protocol.data.schema import SampleForm, Schema
from protocol.data.spelling import shown
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.sections.learning import Data, Model
from protocol.host.storage.decompression import check_size
from protocol.host.storage.text_file import read_text

WHERE = "rows"


@dataclass(frozen=True)
class RawRows:
    """Some rows, as batches for the model."""

    batches: Iterator[Inputs]
    files: tuple[str, ...] = ()
    """File of each row, if a folder of images was named."""
    warnings: tuple[str, ...] = ()


def read_rows(rows: Item, data: Data, schema: Schema, own: Collate | None = None) -> RawRows:
    """Prepare rows in memory or in a file; own: the user's collate function. Raises BadInput."""
    if isinstance(rows, str | os.PathLike) and not (rows := Path(rows)).exists():
        raise BadInput(f"{rows}: there is no such file or folder")
    if schema.columns:
        features, warnings = encode_rows(rows, schema.columns, data)
        return RawRows(
            _batches(features, torch.tensor, evaluation_batch(*features.shape)), warnings=tuple(warnings)
        )
    if data.kind == "image_folder":
        return _images(rows, data, schema)
    if isinstance(rows, Path):
        rows = (
            read_leaf(rows)[0]
            if data.kind == "leaf" and rows.suffix not in (".npy", ".npz")
            else _array_in(rows)
        )
    items = as_items(in_order(rows, schema.input_names), WHERE)
    size = 1 if schema.labels.kind == "tokens" else EVALUATION_BATCH  # or padding would get labels
    if own is not None:
        return RawRows(_batches(items, lambda some: collate(list(some), own, WHERE)[0], size))
    form = schema.form
    # Without an encoding, a user's function has passed its PIL images on as they were.
    takes_pixels = (
        len(form.shape) == 3 and form.shape[0] in (1, 3) and (schema.pixels or not is_custom(data.kind))
    )
    if takes_pixels and is_pil_image(_without_label(items[0], form)):
        inspection = Inspection(schema.pixels, resize=None, grey=form.shape[0] == 1)
        for row in probed_rows(len(items)):
            inspection.decode(row, _as_image(_without_label(items[row], form)))
        pixels = partial(decode, encoding=schema.pixels, grey=form.shape[0] == 1)
        batches = _batches(
            items,
            lambda some: _inputs([pixels(_as_image(_without_label(one, form))) for one in some], data, form),
            size,
        )
        return RawRows(batches, warnings=tuple(inspection.warnings(WHERE)))
    return RawRows(_batches(items, partial(_inputs, data=data, form=form), size))


def read_for_pretrained(rows: Item, data: Data, schema: Schema, model: Model) -> RawRows:
    """Prepare texts or images for a pretrained classifier; raises BadInput."""
    is_named = isinstance(rows, str | os.PathLike)
    if is_named and not os.path.exists(rows):  # noqa: PTH110  # also for a long text
        raise BadInput(f"{shown(str(rows), 200)}: there is no such file or folder; give samples in a list")
    rows = Path(rows) if is_named else rows
    first = rows[0] if isinstance(rows, list | tuple) and rows else rows
    if schema.form.dtype != "other":
        are_files = isinstance(first, str | Path) and Path(first).suffix not in (".npy", ".npz", ".json")
        if data.kind == "image_folder" or are_files or is_pil_image(first):
            return _images(rows, data, schema, _fit_of(model, data, schema.form))
        return read_rows(rows, data, schema)
    has_columns = isinstance(first, Mapping) or any(hasattr(rows, n) for n in ("columns", "column_names"))
    if is_named and rows.suffix.lower() == ".txt" != Path(data.file).suffix.lower():
        rows = read_text(rows, str(rows), inf).removesuffix("\n").split("\n")
    elif is_named or (has_columns and data.kind == "table"):
        rows = texts_of_rows(rows, data)
    elif hasattr(rows, "iterrows"):
        rows = rows.to_dict("records")
    elif isinstance(rows, Mapping) and any(isinstance(value, str) for value in rows.values()):
        rows = [rows]
    items = as_items(in_order(rows, schema.input_names), WHERE)
    num_truncated = count_truncated((items[k] for k in range(len(items))), model, WHERE)
    return RawRows(
        _batches(items, partial(tokenise, model=model, where=WHERE)),
        warnings=truncation_warning({"texts": (num_truncated, len(items))}, model, WHERE),
    )


def read_for_encoder(rows: Item, data: Data, schema: Schema, folder: str) -> RawRows:
    """Encode raw samples as a run did; folder: that in which a custom encoder works. Raises BadInput."""
    use = schema.encoder
    if use is None or not data.has_encoder:
        raise BadInput(f"data.encoder: the model was trained with {described(use)}; restore that setting")
    if isinstance(rows, str | os.PathLike):
        if not os.path.exists(rows):  # noqa: PTH110  # also for a long text
            raise BadInput(
                f"{shown(str(rows), 200)}: there is no such file or folder; give samples in a list"
            )
        rows = Path(rows)
    encoder = Encoder.of(data, use.version)
    raw = RawRows(iter(()))
    blocks = []
    if use.texts:
        others = other_columns(schema.columns, use)
        texts = _texts(rows, data, may_be_plain=not others and len(use.texts) == 1)
        inputs = {name: Samples.of_texts(one, WHERE) for name, one in zip(use.texts, texts, strict=True)}
        warnings = list(encoder_truncation([text for one in texts for text in one], encoder.data, WHERE))
        if others:
            without_texts = data.model_copy(update={"ignore": (*data.ignore, *use.texts)})
            features, of_others = encode_rows(rows, others, without_texts)
            blocks.append(features)
            warnings += of_others
        raw = replace(raw, warnings=tuple(warnings))
    elif data.kind == "image_folder":
        model = encoder.data.pretrained_encoder
        as_read = schema.model_copy(update={"form": SampleForm(shape=use.sample_shape)})
        raw = _images(rows, data, as_read, image_format(model).fit if model else None)
    else:
        inputs = {SAMPLES: Samples.of_array(_arrays(rows, use.sample_shape, data), WHERE)}
    images = (Samples.of_array(batch.numpy(), WHERE) for batch in raw.batches)
    encode = partial(_encoded_in, folder, encoder)
    if data.kind == "image_folder":
        vectors = {SAMPLES: np.concatenate(list(map(encode, images)))}
    else:
        vectors = {name: encode(samples) for name, samples in inputs.items()}
    if sizes := {one.shape[1] for one in vectors.values()} - {use.size}:
        raise BadInput(f"data.encoder: gives {min(sizes):,} features, and the model takes {use.size:,}")
    features = joined([*blocks, *scaled_vectors(vectors, use, schema.columns)])
    return replace(raw, batches=_batches(features, torch.tensor, evaluation_batch(*features.shape)))


def _encoded_in(folder: str, encoder: Encoder, samples: Samples) -> Array:
    if not len(samples.order):
        raise BadInput(f"{WHERE}: there are none; give at least one")
    with chdir("."):  # the files of the rows start in the current folder
        if is_custom(encoder.data.encoder):
            change_folder(folder)
        return encoder.encode(samples)


def _texts(rows: Item, data: Data, *, may_be_plain: bool) -> list[list[str]]:
    """Return the texts of each column; may_be_plain: whether a list or the lines of a file are enough."""
    if may_be_plain and isinstance(rows, Path):
        if rows.suffix.lower() == ".txt" != Path(data.file).suffix.lower():
            return [read_text(rows, str(rows), inf).removesuffix("\n").split("\n")]
    elif not isinstance(rows, Path | Mapping) and not hasattr(rows, "columns"):
        is_plain = isinstance(rows, Iterable) and all(isinstance(one, str) for one in rows)
        if is_plain and may_be_plain:
            return [list(map(str, rows))]
        if is_plain:
            raise BadInput(f"{WHERE}: the model also needs other columns; give a table, or a list of dicts")
    by_row = texts_of_rows(rows, data)
    return [[row[k] for row in by_row] for k in range(len(data.text_columns))]


def _arrays(rows: Item, shape: tuple[int, ...], data: Data) -> Array:
    """Return samples of one shape from a file or from memory."""
    remedy = f"give a list or array of samples of shape {shape}"
    if len(shape) == 1 and isinstance(rows, Path) and rows.suffix.lower() not in (".npy", ".npz"):
        return _matrix_in(rows, shape[0], data)
    try:
        if not isinstance(rows, Path) and not hasattr(rows, "shape"):
            items = as_items(rows, WHERE)
            form = SampleForm(shape=shape)
            rows = [as_numpy(_without_label(items[k], form)) for k in range(len(items))]
        x = _array_in(rows) if isinstance(rows, Path) else as_numpy(rows)
    except (TypeError, ValueError) as error:
        raise BadInput(f"{WHERE}: are not one array; {remedy}") from error
    if x.dtype.kind not in "biuf" or not x.ndim or (x.shape[1:] or (1,)) != shape:
        raise BadInput(f"{WHERE}: are {x.dtype} of the shape {x.shape}; {remedy}")
    return x


def _matrix_in(file: Path, width: int, data: Data) -> Array:
    """Return a table without a header as it is. Missing cells stay NaN, which the encoder refuses."""
    from node.workloads.tables.cells import numbered_names  # it loads Arrow

    columns = [Column(name=name, kind="numbers", fill=np.nan) for name in numbered_names(width)]
    return encode_rows(file, columns, data)[0]


def _fit_of(model: Model, data: Data, form: SampleForm) -> Fit | None:
    """Return what gives an image the size of the training samples, if the model has its own processor."""
    from PIL import ImageOps

    fit = image_format(model).fit
    if fit is None or data.kind == "image_folder":
        return fit
    return lambda image: np.asarray(ImageOps.fit(image, (form.shape[2], form.shape[1])))


def _batches(rows: Item, to_inputs: Collate, size: int = EVALUATION_BATCH) -> Iterator[Inputs]:
    if not len(rows):
        raise BadInput(f"{WHERE}: there are none; give at least one")
    for start in range(0, len(rows), size):
        end = min(len(rows), start + size)
        some: Item = rows[start:end] if isinstance(rows, np.ndarray) else [rows[k] for k in range(start, end)]
        yield to_inputs(some)


def _images(rows: Item, data: Data, schema: Schema, fit: Fit | None = None) -> RawRows:
    form = schema.form
    resize, grey = fit or min(form.shape[1:]), form.shape[0] == 1

    def pixels(one: Item) -> Array:
        return decode(_as_image(one), schema.pixels, resize=resize, grey=grey)

    files: list[Path] = []
    if isinstance(rows, Path):
        rows = files = (
            [f for f in files_below(rows) if f.suffix.lower() in SUFFIXES] if rows.is_dir() else [rows]
        )
    images: Item = rows if isinstance(rows, Sized) else [rows]
    square = form.model_copy(update={"varies": True})  # a pretrained model crops oblong samples
    batches = _batches(images, lambda some: _inputs(list(map(pixels, some)), data, square))
    inspection = Inspection(schema.pixels, resize=resize, grey=grey)
    for row in probed_rows(len(images)):
        inspection.decode(row, _as_image(images[row]))
    return RawRows(batches, tuple(map(str, files)), tuple(inspection.warnings(WHERE)))


def _as_image(one: Item) -> ImageSource:
    from PIL import Image

    if isinstance(one, np.ndarray) and (one.ndim == 2 or (one.ndim == 3 and one.shape[2] <= 4)):
        if one.dtype == np.uint8 and one.shape[2:] != (1,):
            return Image.fromarray(one)
        if one.dtype.kind in "uf":
            return Raster.of(one)
    if not isinstance(one, str | Path | Image.Image):
        raise BadInput(
            f"{WHERE}: one is a {type(one).__name__}; give files, PIL images, or pixels with channels last"
        )
    return Path(one) if isinstance(one, str) else one


def _array_in(file: Path) -> Array:
    """Return the samples of an npy or npz file."""
    try:
        found: Item = np.load(file, mmap_mode="r")
        if isinstance(found, np.ndarray):
            return found
        with found:
            check_size(sum(member.file_size for member in found.zip.infolist()), file.stat().st_size, file)
            samples: Array = found[found.files[0] if len(found.files) == 1 else "x"]
    except (OSError, ValueError, BadZipFile, KeyError, EOFError) as error:
        raise BadInput(
            f"{file}: this run was trained on arrays; prepare the samples as its data set does, and give an "
            "npy file, or an npz with x"
        ) from error
    return samples


def _inputs(items: list[Item], data: Data, form: SampleForm) -> Inputs:
    samples = [_without_label(item, form) for item in items]
    if data.kind == "leaf" and isinstance(samples[0], str | list):
        samples = list(leaf_samples(samples))
    if form.is_normalised and any(as_numpy(one).dtype == np.uint8 for one in samples):
        raise BadInput(
            f"{WHERE}: are uint8 pixels, but the run's test images were normalised; give floats that you "
            "have transformed in the same way, or files or PIL images if the test set has a `transform`"
        )
    x = stack_samples(samples, WHERE)
    if form.dtype == "other":
        return x
    if not isinstance(x, torch.Tensor) or not (form.varies or form_of(x).shape == form.shape):
        found = f"the shape {tuple(x.shape[1:])}" if isinstance(x, torch.Tensor) else "several inputs"
        raise BadInput(f"{WHERE}: one has {found}; give a list or array of samples of shape {form.shape}")
    if not x.isfinite().all():
        raise BadInput(f"{WHERE}: some numbers are not finite; fill or remove them")
    if not data.is_users and len(form.shape) == 3 and not 0 <= x.min() <= x.max() <= 1:
        raise BadInput(f"{WHERE}: pixels are {x.min():g} to {x.max():g}; give uint8, or floats in [0, 1]")
    if data.is_files:
        return torch.from_numpy(IMAGE_SETS[data.kind].normalise((255 * x).round().numpy()))
    return x.float() if form.dtype == "float32" else x


def _without_label(item: Item, form: SampleForm) -> Item:
    """Return the sample of an item, which may have a label, as that of a test set has."""
    if isinstance(item, Mapping):
        return without_label(item, next((key for key in LABEL_KEYS if key in item), None))
    is_pair = isinstance(item, tuple) and len(item) == 2
    has_label = is_pair and (
        isinstance(item[0], Mapping | tuple)
        or (form.dtype != "other" and (is_pil_image(item[0]) or np.ndim(item[0])))
    )
    return item[0] if has_label else item
