"""The encoder of an experiment: its function, applied in batches, with checks of its input and output."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, TypeAlias

import numpy as np
import numpy.typing as npt

from node.host.array_cache import cached
from node.learning.global_state.seeded import seeded
from node.workloads.data.reader import Array, as_numpy, fingerprint
from node.workloads.encoders import pretrained
from node.workloads.pretrained.hub import refusal
from protocol.components.loader import bind_first, code_hash, short
from protocol.data.encoder import EncoderUse
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.sections.learning import Data
from protocol.host.memory import require_free_memory
from protocol.host.progress import report_progress

KEY = "data.encoder"
BATCH = 32
MIN_WINDOW = 8
TOLERANCE = 1e-3
"""The largest difference between two vectors, relative to their largest element, that counts as rounding."""
Vectors: TypeAlias = npt.NDArray[np.float32]
Batch: TypeAlias = Array | list[str]


@dataclass(frozen=True)
class Samples:
    """Texts or arrays, which are read a batch at a time."""

    read: Callable[[npt.NDArray[np.int64]], Batch]
    order: npt.NDArray[np.int64]
    """All rows, in the order in which they are encoded."""
    where: str

    @classmethod
    def of_texts(cls, texts: Sequence[str], where: str) -> "Samples":
        """Return texts sorted by their length, so that batches need little padding."""
        order = np.argsort([len(text) for text in texts], kind="stable")
        return cls(lambda rows: [texts[row] for row in rows], order, where)

    @classmethod
    def of_array(cls, x: Array, where: str) -> "Samples":
        """Return the rows of an array."""
        return cls(lambda rows: np.asarray(x[rows]), np.arange(len(x)), where)


@dataclass(frozen=True)
class Encoder:
    """A fixed function from samples to vectors. All methods raise BadInput."""

    data: Data
    version: str

    @classmethod
    def of(cls, data: Data, version: str = "") -> "Encoder":
        """Return the encoder that the settings name; a pretrained one is downloaded if this host lacks it.

        version: that of a pretrained model, if a run has recorded it.
        """
        if (model := data.pretrained_encoder) and version and not model.folder:
            return cls.of(data.model_copy(update={"encoder_model": f"{model.name}@{version}"}))
        if model:
            found = pretrained.version_of(model)
            if version not in ("", found):
                raise refusal(model, "its files differ from those of the run; restore them")
            return cls(data, found)
        return cls(data, data.encoder.rpartition(":")[2] if is_custom(data.encoder) else "")

    def use(self, size: int, sample_shape: tuple[int, ...] = ()) -> EncoderUse:
        """Return the record of a run; without a shape, the samples are texts."""
        return EncoderUse(
            kind="custom" if is_custom(self.data.encoder) else self.data.encoder,
            version=self.version,
            texts=() if sample_shape else self.data.text_columns,
            sample_shape=sample_shape,
            size=size,
        )

    def cached(self, samples: Samples, identity: str) -> Vectors:
        """Return the vectors, which one process of a host computes; identity: a hash of the samples."""
        data = self.data
        code = [file.read_bytes() for file in sorted(Path(__file__).parent.glob("*.py"))]
        parts: list[object] = [code, data.kind, data.encoder, data.encoder_image_size, self.version, identity]
        if is_custom(data.encoder):
            # Its result also stands for files that the function reads, such as weights.
            parts += [code_hash({KEY: data.encoder}), repr(data.options), self._probe(samples)]
        arrays = cached(f"vectors {fingerprint(parts)}", lambda: {"vectors": self.encode(samples)})
        pretrained.forget_network()
        return np.asarray(arrays["vectors"], np.float32)

    def encode(self, samples: Samples) -> Vectors:
        """Return the vector of each sample, shape (num_samples, size)."""
        num_rows = len(samples.order)
        vectors = np.empty((num_rows, 0), np.float32)
        for start in range(0, num_rows, BATCH):
            report_progress()
            rows = samples.order[start : start + BATCH]
            some = self._encode_batch(samples, rows)
            if not start:
                subject = f"{samples.where}: {some.shape[1]:,} features of {num_rows:,} samples"
                require_free_memory(num_rows * some[0].nbytes, subject, "use fewer samples")
                vectors = np.empty((num_rows, some.shape[1]), np.float32)
            if some.shape[1] != vectors.shape[1]:
                raise self._refusal(
                    f"returns {vectors.shape[1]:,} and {some.shape[1]:,} features; return the same number"
                )
            vectors[rows] = some
        return vectors

    def _probe(self, samples: Samples) -> Vectors:
        """Return some vectors of a custom function, and refuse one that adapts to its samples."""
        rows = samples.order[:: -(-len(samples.order) // BATCH)]
        whole = self._encode_batch(samples, rows)
        half = self._encode_batch(samples, rows[len(rows) // 2 :])
        same = whole[len(rows) // 2 :]
        if same.shape != half.shape or np.abs(same - half).max() > TOLERANCE * np.abs(whole).max():
            raise self._refusal(
                "the vector of a sample is random or depends on other samples; fit nothing in the function, "
                "since Hearsay scales the vectors"
            )
        return whole

    def _encode_batch(self, samples: Samples, rows: npt.NDArray[np.int64]) -> Vectors:
        batch = samples.read(rows)
        if isinstance(batch, np.ndarray) and not is_custom(self.data.encoder):
            _require_finite(batch, rows, samples.where, "values")
        # The global generators must not depend on whether the cache had the vectors.
        with seeded(0):
            result = self._function(batch, samples.where)(batch)
        try:
            with np.errstate(over="ignore"):
                vectors = as_numpy(result.toarray() if hasattr(result, "toarray") else result).astype("f")
        except (TypeError, ValueError) as error:
            raise self._refusal(f"returns a {type(result).__name__}; return a matrix of numbers") from error
        if vectors.ndim != 2 or len(vectors) != len(rows) or not vectors.size:
            raise self._refusal(
                f"returns the shape {vectors.shape} for {len(rows)} samples; return one row for each"
            )
        _require_finite(vectors, rows, samples.where, f"features of {KEY}")
        return vectors

    def _function(self, batch: Batch, where: str) -> Callable[[Any], Any]:
        data = self.data
        if is_custom(data.encoder):
            return bind_first(KEY, data.encoder, thaw(data.options), takes="samples")
        if model := data.pretrained_encoder:
            if isinstance(batch, list):
                return partial(pretrained.encode_texts, model=model, version=self.version)
            are_resized = data.kind == "image_folder"
            return partial(
                pretrained.encode_images, model=model, version=self.version, are_resized=are_resized
            )
        if isinstance(batch, list) != (data.encoder == "hashing"):
            raise self._refusal(f"takes texts, and {where} has an array of numbers; use signal, or none")
        shape = () if isinstance(batch, list) else batch.shape[1:]
        if data.encoder == "signal" and (len(shape) not in (1, 2) or max(shape) < MIN_WINDOW or 0 in shape):
            raise self._refusal(
                f"the samples of {where} have the shape {shape}; give (time,) or (channels, time), with at "
                f"least {MIN_WINDOW} readings"
            )
        function: Callable[[Any], Any] = import_module(f"{__package__}.{data.encoder}").encode
        return function

    def _refusal(self, reason: str) -> BadInput:
        return BadInput(f"{KEY} = {short(self.data.encoder)}: {reason}")


def _require_finite(x: Array, rows: npt.NDArray[np.int64], where: str, what: str) -> None:
    faulty = rows[~np.isfinite(x).reshape(len(x), -1).all(1)]
    if len(faulty):
        raise BadInput(f"{where}: sample {faulty.min()} has {what} that are not finite; fill or remove them")
