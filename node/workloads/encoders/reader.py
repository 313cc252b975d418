"""Reads a table or an image folder through its encoder."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np

from node.host.array_cache import as_array, cached
from node.learning.inputs import Inputs
from node.workloads.data.arrays import ArrayReader
from node.workloads.data.image_reader import decoded
from node.workloads.data.reader import Array, Found, Reader, Scan, fingerprint
from node.workloads.encoders.columns import (
    count_vectors,
    joined,
    other_columns,
    scaled_vectors,
    vector_values,
)
from node.workloads.encoders.encoder import Encoder, Samples, Vectors
from node.workloads.pretrained.texts import count_truncated, max_tokens
from node.workloads.tables.table import Table
from node.workloads.tables.values import Values
from protocol.data.columns import Column, ColumnCounts
from protocol.data.encoder import SAMPLES, EncoderUse
from protocol.data.labels import LabelKind
from protocol.data.pixels import PixelEncoding
from protocol.data.schema import SampleForm
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from protocol.partition import Indices


class EncodedReader(Reader):
    """Vectors before the sites agree on their scaling."""

    def __init__(
        self,
        raw: Reader,
        vectors: Mapping[str, Vectors],
        use: EncoderUse,
        rest: Table | None = None,
        warnings: tuple[str, ...] = (),
    ) -> None:
        """raw: has the labels. vectors: by the name of their input. rest: the table's other columns."""
        self.raw = raw
        self.use = use
        self._vectors = vectors
        self._rest = rest
        self._warnings = warnings

    def __len__(self) -> int:
        return len(self.raw)

    def read(self, rows: Indices, seed: int) -> tuple[Inputs, Array]:
        """Return the samples as they are before the encoder."""
        return self.raw.read(rows, seed)

    def labels(self, rows: Indices) -> Array:
        """Return the labels of some rows."""
        return self.raw.labels(rows)

    def scan(self, rows: Indices, wanted: LabelKind) -> Scan:
        """Check and count the labels. The hash also changes with a pretrained model."""
        scan = self.raw.scan(rows, wanted)
        digest = fingerprint(scan.fingerprint, self.use.version)
        return replace(scan, form=SampleForm(), fingerprint=digest, warnings=scan.warnings + self._warnings)

    def count_columns(self, rows: Indices) -> tuple[ColumnCounts, ...]:
        """Return the counts of the other columns, and then those of the vectors."""
        others = self._rest.count(rows) if self._rest else ()
        return *others, *count_vectors(self._vectors, self.use, rows)

    def column_values(self) -> Sequence[Values]:
        """Return the table's columns that bypass the encoder, and then one column per encoded feature."""
        others = self._rest.values if self._rest else ()
        return *others, *vector_values(self._vectors).values()

    def encoded(self, columns: tuple[Column, ...]) -> Reader:
        """Return the reader of the scaled features."""
        blocks = scaled_vectors(self._vectors, self.use, columns)
        if others := other_columns(columns, self.use):
            if self._rest is None:
                raise BadInput(
                    f"data: has no column {others[0].name}; name its columns as the other sites do"
                )
            blocks.insert(0, self._rest.features(others))
        return ArrayReader(joined(blocks), self.labels(np.arange(len(self))))


def encode_table(raw: Reader, table: Table, data: Data) -> EncodedReader:
    """Encode the array or the texts of a table, whose labels a reader has; raises BadInput."""
    encoder = Encoder.of(data)
    if (x := table.samples) is not None:
        vectors = encoder.cached(Samples.of_array(x, table.file), fingerprint(x, x.dtype.name))
        return EncodedReader(raw, {SAMPLES: vectors}, encoder.use(vectors.shape[1], x.shape[1:] or (1,)))
    if data.encoder == "signal":
        raise BadInput(
            f"data.encoder = signal: {table.file} has no array x; save windows with numpy.savez, as in "
            "`hearsay docs encoders`"
        )
    columns, rest = table.split_texts()
    by_name = {
        name: encoder.cached(Samples.of_texts(texts, table.file), fingerprint(texts))
        for name, texts in columns.items()
    }
    use = encoder.use(next(iter(by_name.values())).shape[1])
    texts = [text for column in columns.values() for text in column]

    def warnings() -> dict[str, Array]:
        return {"line": as_array("".join(truncation_warning(texts, data, "data.text")).encode())}

    # The cache saves a run from loading the tokenizer.
    line = cached(f"truncated {fingerprint(texts, encoder.version)}", warnings)["line"].tobytes().decode()
    return EncodedReader(raw, by_name, use, rest, (line,) if line else ())


def truncation_warning(texts: list[str], data: Data, where: str) -> tuple[str, ...]:
    """Return a warning if a pretrained encoder reads only a part of some texts."""
    model = data.pretrained_encoder
    if model is None or not (number := count_truncated(texts, model, where)):
        return ()
    return (
        f"{where}: {number:,} of {len(texts):,} texts are truncated to the {max_tokens(model):,} tokens of "
        "the encoder; split or shorten them",
    )


def encode_images(found: Found, data: Data, pixels: PixelEncoding | None) -> Found:
    """Encode the images of a folder with this decoding, even if they are encoded; raises BadInput."""
    encoder = Encoder.of(data)

    def encoded(reader: Reader) -> Reader:
        raw = decoded(reader.raw if isinstance(reader, EncodedReader) else reader, pixels)
        rows = np.arange(len(raw))
        scan = raw.scan(rows, "classes")
        samples = Samples(lambda some: raw.read(some, 0)[0].numpy(), rows, data.file)
        vectors = encoder.cached(samples, fingerprint(scan.fingerprint, scan.form.shape, repr(pixels)))
        return EncodedReader(raw, {SAMPLES: vectors}, encoder.use(vectors.shape[1], scan.form.shape))

    return replace(found, samples=encoded(found.samples), test=found.test and encoded(found.test))


def encoder_use(found: Found) -> EncoderUse | None:
    """Return the encoder of a data set; raises BadInput if its test set has other samples."""
    if not isinstance(found.samples, EncodedReader):
        return None
    use = found.samples.use
    if isinstance(found.test, EncodedReader) and found.test.use != use:
        raise BadInput(
            f"data.test_file: has samples of the shape {found.test.use.sample_shape}, and data.file "
            f"{use.sample_shape}; give both the same"
        )
    return use
