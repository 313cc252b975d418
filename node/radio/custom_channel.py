"""Calls a custom digital channel in each round, and keeps its memory."""

from collections.abc import Mapping
from copy import deepcopy
from typing import Any

import numpy as np

from node.learning.global_state.seeded import seeded
from protocol.arrays import Floats
from protocol.components.loader import bind_first, locate_error, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import thaw
from protocol.experiment.experiment import Experiment
from protocol.link.channel_state import ChannelState, InvalidQuality, quality_table
from protocol.random_streams import Purpose, sub_seed

KEY = "radio.channel"


class CustomChannel:
    """The user's function of `radio.channel`, on one device."""

    def __init__(self, experiment: Experiment) -> None:
        radio = experiment.radio
        self._experiment = experiment
        self._function = bind_first(KEY, radio.channel, thaw(radio.options), takes="hearsay.ChannelState")
        self.name = f"{KEY} = {short(radio.channel)}"
        self.memory: dict[Any, Any] = {}
        self.next_round = 0
        self._before_call: dict[str, Any] | None = None
        """With a script, which saves its state amid a round and begins that round again."""

    def state_dict(self) -> dict[str, Any]:
        """Return what the channel keeps between rounds."""
        return self._before_call or self.snapshot()

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        self.memory = deepcopy(state["memory"])
        self.next_round = state["next_round"]
        self._before_call = None

    def __call__(self, state: ChannelState) -> Floats:
        """Return the `quality_table` of a round; raises BadInput."""
        if self._experiment.has_script:
            self._before_call = self.snapshot()
        self.next_round = state.round + 1
        # Code of papers often draws from global generators, and takes logarithms of silent senders' SNRs.
        seed = sub_seed(self._experiment.seed, Purpose.CHANNEL, a=self.next_round)
        with seeded(seed), np.errstate(divide="ignore", invalid="ignore"):
            return self._table(state)

    def _table(self, state: ChannelState) -> Floats:
        where = f"{self.name}: round {state.round}"
        try:
            return quality_table(self._function(state), state)
        except InvalidQuality as error:
            raise BadInput(f"{where}: {error}") from None
        except Exception as error:  # noqa: BLE001  # of the user's code
            raise BadInput(f"{where}: {locate_error(error)}") from None

    def snapshot(self) -> dict[str, Any]:
        """Return the present state, to which `load_state_dict` returns in order to repeat a round."""
        return {"memory": deepcopy(self.memory), "next_round": self.next_round}
