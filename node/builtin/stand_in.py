"""Local training with `data.clients`: in each round, a device stands in for another client."""
# See docs/decisions/aggregation.md#the-server

from dataclasses import dataclass

from node.builtin.local_training import LocalTraining
from node.learning.source import ClientSamples
from node.records.outputs import LocalUpdate
from node.rounds.planner import LocalWork
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, cohort


@dataclass(kw_only=True)
class StandInTraining(LocalTraining):
    """Trains on the samples of the client that the seed draws for this device, and keeps nothing of it."""

    experiment: Experiment
    device: int
    clients: ClientSamples

    def train(self, round_: int, work: LocalWork) -> LocalUpdate:
        """Take the local steps of the round's client; a server also learns the weights of all that train."""
        drawn = cohort(self.experiment, round_)
        first = self.experiment.aggregation.num_base_stations
        if self.device == SERVER:
            self.averager.aggregator.device_weights = [0.0] * first + [self._weight(one) for one in drawn]
        if work.rests:  # a base station
            return super().train(round_, work)
        client = drawn[self.device - first]
        samples = self.clients.read(self.clients.parts[client])
        self.trainer.stand_in(samples, self._weight(client), device=first + client, round_=round_)
        work = work._replace(num_steps=self.experiment.training.steps_per_round(len(samples), self.device))
        return super().train(round_, work)._replace(client=client)

    def _weight(self, client: int) -> float:
        if self.experiment.training.device_weights == "equal":
            return 1.0
        return len(self.clients.parts[client]) / self.clients.mean_size
