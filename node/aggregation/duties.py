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
        """Say whether the device's model is of interest after a round.

        That is the model of each server. A client that has just received it evaluates it only if its
        own test set or components of the model may give another result. With a policy, clients receive it at
        the start of a round, unless they sit that round out. With a wall-clock deadline, those without it
        sit the next round out.

        has_final_model: whether the device ends its run with this model, whatever its turn.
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
