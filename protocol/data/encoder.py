"""What a run records of its encoder, so that all sites and later runs get the same vectors."""
# See docs/decisions/data.md#encoders

from typing import Annotated

from pydantic import FailFast

from protocol.data.record import Record
from protocol.data.spelling import list_name, listed, shown
from protocol.experiment.sections.learning import Data

NUM_HASHES = 4096
"""The features of a hashed text."""
SAMPLES = "x"
"""The name of the columns that arrays or images give."""


class EncoderUse(Record):
    """An encoder, and the samples that it takes."""

    kind: str
    """`signal`, `hashing`, `pretrained` or `custom`."""
    version: str = ""
    """The commit or the hash of a pretrained model, or the name of a custom function."""
    texts: Annotated[tuple[str, ...], FailFast()] = ()
    """The columns whose texts are encoded."""
    sample_shape: Annotated[tuple[int, ...], FailFast()] = ()
    """The shape of an array or image; empty for texts."""
    size: int = 0
    """The length of one vector."""


def described(use: EncoderUse | None) -> str:
    """Return the encoder and its input, in words that follow "data.encoder = "."""
    if use is None:
        return "none"
    version = f" ({shown(use.version)})" if use.version else ""
    samples = f"column {listed(use.texts)}" if use.texts else f"samples of the shape {use.sample_shape}"
    return f"{shown(use.kind)}{version}, with {use.size:,} features of {samples}"


def is_encoded(column: str, data: Data) -> bool:
    """Return whether a column is one feature of an encoder's vector."""
    return data.has_encoder and column.endswith("]") and list_name(column) in (SAMPLES, *data.text_columns)


class Advice(Record):
    """What the samples of a table are, as far as that decides its encoder."""

    are_signals: bool = False
    texts: tuple[str, ...] = ()
    """The columns of free text."""
    has_features: bool = True
    """Whether any column gives features without an encoder."""

    @property
    def sole_text(self) -> str:
        """The column of free text, if it is the only input."""
        return self.texts[0] if len(self.texts) == 1 and not self.has_features else ""
