"""Keeps the common model of secure sums up to date. Only that model may leave a device."""

from dataclasses import dataclass

from node.aggregation.secure.aggregator import SecureAggregator
from node.rounds.features.feature import Resumption, RoundFeature


@dataclass
class SecureModel(RoundFeature):
    """Tells the aggregator whenever the device's model follows from sums alone."""

    aggregator: SecureAggregator
    ends_in_common: bool
    """False for a script, which may change its model after the last round."""

    def resume(self, resumption: Resumption) -> None:
        """Accept the model of a donor, or that of a checkpoint between two rounds."""
        self.aggregator.accept_model()

    def after_round(self, round_: int) -> None:
        """Accept the corrected model, if the round has started from the common one."""
        self.aggregator.finish_round()

    def after_last_round(self) -> None:
        """Accept the final model, which may be that of the best round."""
        if self.ends_in_common:
            self.aggregator.accept_model()
