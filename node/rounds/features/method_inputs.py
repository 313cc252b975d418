"""Gives a custom method what it may read of a round."""

from dataclasses import dataclass
from math import nan

from node.aggregation.methods.custom import CustomMethod
from node.radio.radio import DeviceRadio
from node.records.outputs import LocalUpdate
from node.rounds.features.feature import RoundFeature


@dataclass
class MethodInputs(RoundFeature):
    """Passes the radio, the training loss and the decisions of a policy to a custom method."""

    method: CustomMethod
    radio: DeviceRadio

    def after_training(self, round_: int, learned: LocalUpdate) -> None:
        """Give the custom method this round's radio state, training loss and policy decisions."""
        method, radio, trained = self.method, self.radio, learned.trained
        method.surroundings = radio
        method.loss = nan if trained is None or trained.loss is None else trained.loss
        if radio.policy and radio.choice:
            method.decisions = radio.policy.known(radio.choice, radio.links.row.partners)
