"""Number formats of the user's own, with 8 bits per parameter and one scale per packet."""

from abc import ABC, abstractmethod
from typing import cast

import numpy as np
import numpy.typing as npt

from protocol.arrays import Bytes, Float32s
from protocol.components.loader import call, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import Options, thaw
from protocol.host.device_cache import device_cache


class NumberFormat(ABC):
    """Base class of custom 8-bit number formats, for `codec.kind`.

    The parameters of each packet are divided by their largest magnitude, so a format encodes values in [-1,
    1].
    """

    @abstractmethod
    def encode(self, x: Float32s, rng: np.random.Generator) -> Bytes:
        """Return one uint8 code for each value.

        Args:
            x: Values in [-1, 1], of shape (num_values,).
            rng: The generator for stochastic rounding.
        """

    @abstractmethod
    def decode(self, codes: Bytes) -> npt.NDArray[np.floating]:
        """Return the value of each code.

        Args:
            codes: Codes of `encode`, of shape (num_values,).
        """


@device_cache
def custom_format(name: str, options: Options) -> NumberFormat:
    """Return the format that the user's function creates, after a trial; raises BadInput."""
    found = call("codec.kind", name, {}, thaw(options))
    if not isinstance(found, NumberFormat):
        raise BadInput(
            f"codec.kind = {short(name)}: returns {type(found).__name__}; return a hearsay.NumberFormat"
        )
    codes = np.asarray(found.encode(np.linspace(-1, 1, 1001, dtype=np.float32), np.random.default_rng(0)))
    if (codes % 1).any() or int(codes.max()) - int(codes.min()) > np.iinfo(np.uint8).max:
        raise BadInput(
            f"codec.kind = {short(name)}: encode returns {codes.dtype} from {codes.min():g} to "
            f"{codes.max():g}, which do not fit into a byte; return uint8"
        )
    found.decode(codes.astype(np.uint8))
    return cast("NumberFormat", call("codec.kind", name, {}, thaw(options)))  # without state from the trial
