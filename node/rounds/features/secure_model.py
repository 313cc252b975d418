"""Keeps the common model of secure sums up to date. Only that model may leave a device."""

from dataclasses import dataclass

from node.aggregation.secure.aggregator import SecureAggregator
from node.rounds.features.feature import Resumption, RoundFeature


@dataclass
class SecureModel(RoundFeature):
    """Tracks the global model under secure aggregation, the only model that may leave the device."""

    aggregator: SecureAggregator
    ends_in_common: bool
    """False for a script, which may change its model after the last round."""

    def resume(self, resumption: Resumption) -> None:
        """Treat the model restored from a checkpoint or from another device as the global model."""
        self.aggregator.accept_model()

    def after_round(self, round_: int) -> None:
        """Treat this round's result as the new global model, if the round began from the global model."""
        self.aggregator.finish_round()

    def after_last_round(self) -> None:
        """Treat the final model as the global model, unless a user's script may have changed it."""
        if self.ends_in_common:
            self.aggregator.accept_model()
