"""What a policy has decided for each device over the rounds, in bounded memory."""

import numpy as np

from coordinator.results.history.blocks import Blocks
from coordinator.results.log.choice_totals import MEAN_OVER, ChoiceTotals
from protocol.arrays import Floats

_FIELDS = ChoiceTotals._fields


class ChoiceTimeline:
    """Sums of the decisions in blocks of rounds."""

    def __init__(self, num_devices: int, *, max_blocks: int, max_values: int) -> None:
        self._sums = Blocks(np.add, num_devices * len(_FIELDS), max_blocks=max_blocks, max_values=max_values)

    def add(self, device: int, last_round: int, totals: ChoiceTotals) -> None:
        """Add the decisions of one round, or of consecutive ones that the log has only as sums."""
        row = self._sums.row_of(last_round)
        self._sums.values[row].reshape(-1, len(_FIELDS))[device] += totals

    def means(self, rounds: range) -> dict[str, Floats]:
        """Return each field of a choice by device, as a mean over whole blocks; NaN where no round counts."""
        block = self._sums.block
        rows = self._sums.values[rounds.start // block : -(-rounds.stop // block)]
        sums = dict(zip(_FIELDS, rows.sum(axis=0).reshape(-1, len(_FIELDS)).T, strict=True))
        return {name: sums[name] / np.where(sums[of], sums[of], np.nan) for name, of in MEAN_OVER.items()}
