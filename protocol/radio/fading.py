"""Fading over time: the power gain of a link, constant over a coherence block.

The scattered waves s of a link are drawn anew for each block (block fading), or follow Clarke's model, in
which waves arrive from all directions: E[s(t) s*(t + tau)] = J0(2 pi f tau) at Doppler shift f. Their
distributions (Rayleigh, Rician, Nakagami) are in protocol/theory/fading_distributions.py.

Source: Xiao, Zheng and Beaulieu, "Novel sum-of-sinusoids simulation models for Rayleigh and Rician fading
channels", IEEE Trans. Wireless Commun. 5(12), 2006.
"""
# See docs/decisions/radio.md#fading

from functools import cached_property
from math import pi, sqrt

import numpy as np

from protocol.arrays import Floats, Int64s
from protocol.random_streams import Purpose, link_stream
from protocol.theory.fading_distributions import Complexes, Fading, gains_of

NUM_WAVES = 128
"""Sinusoids of a Clarke process. With M sinusoids a deep fade, P(g < x) for small x, is too rare by 1 / (2 M)
= 0.4 %, and the mean packet loss is too low by at most as much."""
_STRIDE = 16
"""Blocks of a Clarke process that share one evaluation of its sinusoids."""


class BlockFading:
    """Independent fades of one link for each block of a round, the same at both ends.

    blocks_per_round: expected number of blocks; longer exchanges get further blocks.
    """

    def __init__(self, fading: Fading, *, seed: int, pair: tuple[int, int], blocks_per_round: int) -> None:
        self._fading = fading
        self._seed = seed
        self._pair = pair
        self._blocks = blocks_per_round
        self._known: tuple[int, Floats] = (-1, np.ones(blocks_per_round))

    def gains(self, round_: int, blocks: Int64s) -> Floats:
        """Return the power gain of blocks of a round, same shape."""
        if self._fading.kind == "none":
            return np.ones(blocks.shape)
        last, known = int(blocks.max(initial=0)), len(self._known[1])
        if self._known[0] != round_ or last >= known:
            # Both directions and all attempts of a round need the same gains; a longer draw begins with them.
            number = max(self._blocks, 2 ** last.bit_length())
            self._known = round_, gains_of(self._fading, self._draw(round_, number))
        return self._known[1][blocks]

    def waves(self, round_: int, blocks: Int64s) -> Complexes:
        """Return the scattered waves s of blocks of a round, same shape."""
        return self._draw(round_, int(blocks.max(initial=0)) + 1)[blocks]

    def _draw(self, round_: int, num_blocks: int) -> Complexes:
        rng = link_stream(self._seed, Purpose.FADING, *self._pair, round_=round_)
        return rng.standard_normal((num_blocks, 2)).view(np.complex128)[:, 0] / sqrt(2)


class ClarkeFading:
    """Fades of one link with Clarke's correlation over time; a function of time after the waves are drawn.

        s(t) = M^(-1/2) sum_m exp(i (2 pi f t cos(alpha_m) + phi_m))

    phi_m are random phases; alpha_m are random angles, one in each of M equal parts of (0, pi). The
    correlation E[s(t) s*(t + tau)] over all links is exactly J0(2 pi f tau), and every link has mean power 1
    over time. Block b of round r is at t = r round_s + b block_s.
    """

    def __init__(
        self,
        fading: Fading,
        rng: np.random.Generator,
        *,
        doppler_hz: float,
        round_s: float,
        block_s: float,
    ) -> None:
        angles, phases = rng.random((2, NUM_WAVES))
        shifts_hz = doppler_hz * np.cos(pi * (np.arange(NUM_WAVES) + angles) / NUM_WAVES)
        self._fading = fading
        self._phases = 2 * pi * phases
        self._round_phases = 2 * pi * round_s * shifts_hz
        self._block_phases = 2 * pi * block_s * shifts_hz

    @cached_property
    def _next_blocks(self) -> Complexes:
        turns: Complexes = np.exp(1j * np.multiply.outer(np.arange(_STRIDE), self._block_phases))
        return turns

    def scatter(self, round_: int) -> complex:
        """Return s(t) at the start of a round."""
        return complex(np.exp(1j * (self._phases + round_ * self._round_phases)).sum()) / sqrt(NUM_WAVES)

    def gains(self, round_: int, blocks: Int64s) -> Floats:
        """Return the power gain of blocks of a round, same shape."""
        return gains_of(self._fading, self.waves(round_, blocks))

    def waves(self, round_: int, blocks: Int64s) -> Complexes:
        """Return the scattered waves s of blocks of a round, same shape."""
        strides, which = np.unique(blocks // _STRIDE, return_inverse=True)
        phases = self._phases + round_ * self._round_phases
        phases = phases + np.multiply.outer(_STRIDE * strides, self._block_phases)
        # Unlike a matrix product, einsum gives a block the same bits whatever other blocks are computed.
        scatter = np.einsum("sm,bm->sb", np.exp(1j * phases), self._next_blocks) / sqrt(NUM_WAVES)
        waves: Complexes = scatter[which, blocks % _STRIDE]
        return waves
