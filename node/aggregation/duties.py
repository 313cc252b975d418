"""In which rounds a device evaluates: in all, unless it is a relay or there is a server."""

from dataclasses import dataclass

from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import is_sampled


@dataclass(frozen=True)
class Duties:
    """The duties of one device."""

    experiment: Experiment
    device: int
    has_own_test: bool
    """Whether its test set differs from those of other devices."""
    has_test_rows: bool = True

    def evaluates(self, round_: int, *, sits_out: bool = False, has_final_model: bool = False) -> bool:
        """Return whether this device should evaluate its model after the given round.

        Relays and devices without test data never evaluate; other servers and peers always do. A client
        evaluates a newly received server model only if its own test set or model components may change the
        result. Under a policy or a wall-clock deadline, a client has received that model unless `sits_out`
        (it skips the round). `has_final_model` means that the device ends its run with this model, even if it
        was not sampled.
        """
        if self.device < self.experiment.aggregation.num_relays or not self.has_test_rows:
            return False
        if not (num_servers := self.experiment.aggregation.num_servers) or self.device < num_servers:
            return True
        if has_final_model:
            has_received = True
        elif self.experiment.has_decisions or self.experiment.has_server_deadline:
            has_received = not sits_out
        else:
            has_received = is_sampled(self.experiment, self.device, round_ + 1)
        return self.scores_itself and has_received

    @property
    def scores_itself(self) -> bool:
        """Whether the score of a client may differ from that of its server."""
        return self.has_own_test or bool(self.experiment.model.local)
