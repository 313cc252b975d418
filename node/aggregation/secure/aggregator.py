"""The aggregator of `aggregation.secure`: each round ends with the mean of a secure sum, or is discarded."""

from dataclasses import dataclass
from pathlib import Path

import torch

from node.aggregation.aggregator import Aggregator, Outcome
from node.aggregation.collective.reduction import Reducer
from node.aggregation.exchange_loop import ExchangeLoop
from node.aggregation.secure.ledger import SumLedger
from node.aggregation.secure.roll_call import RollCall
from node.aggregation.secure.sums import SecureSums
from node.control.supervisor import Supervisor
from node.host.checkpoint import State
from node.host.tensor_bytes import TensorBytes
from node.learning.model.flat_model import FlatModel
from node.peers.inbox import SyncInbox
from node.peers.membership import Membership
from node.peers.neighbours import Peers
from node.radio.radio import DeviceRadio
from protocol.experiment.experiment import Experiment
from protocol.wire.device_stats import DeviceStats
from protocol.wire.notice import Position

ROUND_CALL = -1
"""The sum of a round precedes the collective calls after that round."""


@dataclass(frozen=True)
class SumTerms:
    """What a site adds to the rules of secure sums."""

    min_sites: int | None = None
    """The rule of its policy; None waits for all sites."""
    record_folder: Path | None = None
    """The folder of its record of this run; None if the device is no site."""


class SecureAggregator(Aggregator):
    """Averages by secure sums, and keeps the common model apart from the device's own."""

    takes_any_update = True

    def __init__(
        self,
        experiment: Experiment,
        model: FlatModel,
        peers: Peers[SyncInbox],
        membership: Membership,
        loop: ExchangeLoop,
        *,
        reducer: Reducer,
        control: Supervisor,
        radio: DeviceRadio,
        min_sites: int,
        ledger: SumLedger,
    ) -> None:
        self._model = model
        self._peers = peers
        self._loop = loop
        self._has_script = experiment.has_script

        def donate() -> None:
            position = reducer.position
            round_ = position.round - (position.call == ROUND_CALL)
            membership.send_parameters(self.common_model, round_, radio.meter.air_s)

        self.sums = SecureSums(
            experiment,
            peers.device,
            reducer,
            radio,
            model.x,
            weight=1,
            outage=None,
            roll_call=RollCall(experiment, reducer, peers, membership, control, min_sites, donate),
            ledger=ledger,
            common=model.x.detach().clone(),
        )
        self._began_in_common = True

    @property
    def max_energy_j(self) -> float:
        """Nothing, since the radio is ideal."""
        return 0.0

    def common_model(self) -> TensorBytes:
        """Return all that a device needs of this one to join it, with the common model in place of x."""
        return self._model.whole().replacing(self._model.x, self.sums.common)

    def accept_model(self) -> None:
        """Take x for the common model; it must be that of a donor, or follow from sums alone."""
        self.sums.common.copy_(self._model.x.detach())

    def begin_round(self, round_: int) -> None:
        """Keep the model to which a discarded round returns. A script may have loaded its own."""
        x = self._model.x.detach()
        self._began_in_common = torch.equal(x, self.sums.common)
        self.start = self.sums.common if self._began_in_common else x.clone()

    def restart_round(self, round_: int) -> None:
        """Let the round start from the present model."""
        self.begin_round(round_)

    def average(
        self, x: torch.Tensor, round_: int, stats: DeviceStats, *, contributes: bool, is_last: bool
    ) -> Outcome:
        """Replace x by the mean of the trained models, or else by the model before the local steps.

        contributes: whether the device has taken local steps. Raises RunError if a value does not fit, or if
        too few devices are left.
        """
        assert self.start is not None
        self._peers.inbox.begin(round_)
        self._loop.pace()
        is_summed = False
        try:
            is_summed = self.sums.sum_updates_(round_, has_trained=contributes)
        finally:
            if not is_summed:  # also if the device is stopped, since it then stores x
                x.detach().copy_(self.start)
        self.sums.reducer.move_to(Position(round_ + 1))
        self._loop.watch.lap("wait")
        self._forget_own_variances_()
        if is_summed and not self._began_in_common:  # an outer step will mix the device's own start into x
            self.accept_model()
        return Outcome(deadlines_missed=self._loop.end_round(), is_discarded=not is_summed)

    def _forget_own_variances_(self) -> None:
        """Let a running variance that is rounded to zero fall back on the common one, not the trained one."""
        model = self._model
        statistics = model.x.detach()[len(model.parameters) :]
        if len(statistics):
            mean = statistics.clone()
            statistics.copy_(self.sums.common[len(model.parameters) :])
            model.keep_variances_positive_()
            statistics.copy_(mean)

    def finish_round(self) -> None:
        """Take the corrected model for the common one, if the round has started from that."""
        if self._began_in_common:
            self.accept_model()

    def end(self, num_rounds: int, *, leaves: bool) -> None:
        """Tell the neighbours that no sum can count on this device, unless all end here anyway."""
        if leaves or self.sums.reducer.joined_round == num_rounds:
            self._peers.leaves = True
            self._peers.send_round_passed(num_rounds, self.sums.radio.meter.air_s)

    def state_dict(self) -> State:
        """Return the common model of a script, whose checkpoints may have been written amid a round."""
        return {"common": self.sums.common} if self._has_script else {}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        if "common" in state:
            self.sums.common.copy_(state["common"])
