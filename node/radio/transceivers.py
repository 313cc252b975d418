"""Passes the fading blocks of a receiver to its analog transceiver."""

from collections.abc import Callable, Sequence
from math import inf, nan
from numbers import Real
from typing import TypeAlias

import numpy as np

from node.learning.global_state.seeded import seeded
from node.radio.superposition import TensorSum
from protocol.arrays import Floats
from protocol.components.loader import bind_first, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.sections.radio import Radio
from protocol.radio.analog import NO_PATH_SNR
from protocol.radio.transceiver import AnalogBlock, InvalidEstimate, Sender, Slot, invert_channels

KEY = "radio.transceiver"
MAX_SHARE = 1 + 1e-5
"""The power limit, with room for rounding in float32."""
_MAX_FLOAT32 = float(np.finfo(np.float32).max)

Transceiver: TypeAlias = Callable[[Slot, int, Sequence[Sender], TensorSum], Sequence[float]]


def transceiver_of(radio: Radio) -> Transceiver:
    """Return the transceiver of an analog radio; raises BadInput."""
    return _Custom(radio) if is_custom(radio.transceiver) else _built_in


def _built_in(slot: Slot, index: int, senders: Sequence[Sender], vectors: TensorSum) -> Sequence[float]:
    """Add the estimate of a block to the sum, and return each sender's share of power; NaN if silent."""
    return invert_channels(AnalogBlock(slot, index, senders, vectors, len(vectors.heard)))


class _Custom:
    """A user's transceiver, whose results are checked."""

    def __init__(self, radio: Radio) -> None:
        self._function = bind_first(KEY, radio.transceiver, thaw(radio.options), takes="hearsay.AnalogBlock")
        self._name = f"{KEY} = {short(radio.transceiver)}"
        self._limits_peak = radio.analog.power_limit == "peak"

    def __call__(
        self, slot: Slot, index: int, senders: Sequence[Sender], vectors: TensorSum
    ) -> Sequence[float]:
        """Receive a block as the built-in transceiver does; raises BadInput."""
        # Power control divides by these energies. A signal of zeros needs no power, and arrives exactly.
        energies = [
            one.weight**2 * one.energies[index] if one.mean_snr > NO_PATH_SNR else nan for one in senders
        ]
        shares = np.array([0.0 if energy == 0 else nan for energy in energies])
        offered = [k for k, energy in enumerate(energies) if 0 < energy < inf]
        if offered:
            own = TensorSum(vectors.heard.clone(), [vectors.sent[k] for k in offered])
            block = AnalogBlock(slot, index, [senders[k] for k in offered], own, len(own.heard))
            # Code of papers often draws from global generators. The jump leaves `block.rng` as it is.
            with seeded(slot.rng.bit_generator.jumped().random_raw() // 2 + index):  # type: ignore[attr-defined]
                shares[offered] = self._shares(block, own)
            if (shares > 0).any():  # a receiver discards the noise of a block without senders
                vectors.heard.copy_(own.heard)
        return list(shares)

    def _shares(self, block: AnalogBlock, vectors: TensorSum) -> Floats:
        where = f"{self._name}: in round {block.round} at device {block.receiver}"
        try:
            returned = self._function(block)
        except InvalidEstimate as error:
            raise BadInput(f"{where}, {error}") from error
        shares = np.asarray(returned, dtype=object)
        if shares.shape != block.senders.shape or not all(isinstance(one, Real) for one in shares):
            raise BadInput(
                f"{where}, it returns {' '.join(repr(returned).split())[:60]}; return a real number for each "
                f"of the {len(block.senders)} senders: its share of the power limit, or 0 if it is silent"
            )
        shares = shares.astype(np.float64)
        for device, share in zip(block.senders, shares, strict=True):
            sends = f"{where}, device {device} sends with {share:.6g} times its power limit"
            if self._limits_peak and not 0 <= share <= MAX_SHARE:
                raise BadInput(
                    f'{sends}; keep the share between 0 and 1, or set radio.analog.power_limit = "mean"'
                )
            if not 0 <= share <= _MAX_FLOAT32:
                raise BadInput(f"{sends}; return a finite share of at least 0")
        if (shares > 0).any() and not vectors.has_estimate:
            raise BadInput(f"{where}, devices send, but it adds no estimate; call block.add or add_signals")
        return np.where(shares > 0, np.minimum(shares, 1) if self._limits_peak else shares, nan)
