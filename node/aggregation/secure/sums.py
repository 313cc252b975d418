"""Secure sums: those of the rounds, and those of collective calls.

All values that a device has learned by itself leave through `SecureSums._mean_`, under masks.
"""
# See docs/decisions/sites.md#secure-aggregation

from dataclasses import dataclass, field
from math import nan

import numpy as np
import torch

from node.aggregation.collective.calls import Call, Collective, Meeting
from node.aggregation.collective.spanning_tree import Place
from node.aggregation.secure.ledger import SumLedger, digest_of
from node.aggregation.secure.masks import (
    NO_SHARE,
    add_shares,
    large_unit,
    largest_value,
    mean_of,
    split_number,
)
from node.aggregation.secure.roll_call import Roll, RollCall
from node.host.processor import bring
from protocol.arrays import Bytes
from protocol.errors import RunError
from protocol.host.notes import warn
from protocol.wire.notice import Notice, Position, Status
from protocol.wire.secure_sum import HEAD_WORDS, WORD_BYTES, Secrecy, bucket_values
from protocol.wording import name_devices

_PRIVATE = (Secrecy.NEW, Secrecy.REPEATED)
_LOST = "a device was lost during a secure sum, or this one had fallen behind"


@dataclass(kw_only=True)
class SecureSums(Collective):
    """The collective calls of a device with `aggregation.secure`."""

    roll_call: RollCall
    ledger: SumLedger
    common: torch.Tensor
    """The newest model that is the first one, or follows from sums alone. Donors send no other."""
    _told: set[str] = field(default_factory=set)

    def sum_updates_(self, round_: int, *, has_trained: bool) -> bool:
        """Replace x by the mean of the trained models; raises RunError or Leave.

        Returns False if the round is discarded. The caller must then restore x.
        """
        x = self.x.detach()
        digest = ""
        secrecy = Secrecy.PUBLIC
        if has_trained:
            self._require_model_fits()
            digest = digest_of(x)
            secrecy = Secrecy.REPEATED if self.ledger.is_repeated(digest, round_) else Secrecy.NEW
        roll = self.roll_call.take(Call.EXACT, 0, secrecy, self.radio.meter.air_s)
        if isinstance(roll, dict):
            return self._discard(_LOST)
        if not roll.has_quorum:
            raise RunError(
                f"aggregation.secure: a sum needs {roll.num_required} devices, and the run has ended at "
                f"{name_devices(roll.missing)}; start it again with all devices"
            )
        self._note_meeting(roll)
        trained = roll.members_with(*_PRIVATE)
        if not trained:
            return False
        if len(trained) < roll.num_required:
            return self._discard(
                f"only {len(trained)} devices had trained, and a secure sum needs {roll.num_required}",
                "; give all devices equally many rounds",
            )
        repeated = roll.members_with(Secrecy.REPEATED)
        if repeated and repeated != trained:
            return self._discard("only some devices repeated their updates after a resume")
        are_all = len(trained) == self.experiment.devices
        is_withheld = has_trained and not self.ledger.admit(digest, round_, trained, are_all=are_all)
        if not self._mean_(x, roll, counts=has_trained, is_withheld=is_withheld):
            reason = "this update had been summed over other devices before" if is_withheld else _LOST
            return self._discard(reason)
        self._note_model(roll)
        return True

    def _serve(self, call: Call, value: float, num_steps: int) -> Meeting | dict[int, Notice]:
        reducer = self.reducer
        position = reducer.position
        limit = largest_value(self.experiment.devices) * large_unit(self.experiment.devices)
        _require_fit(value, limit, "a validation loss or a value of peer.mean", "scale it, or the labels")
        secrecy = Secrecy.NEW if call is Call.MEAN or self._has_own_model(call) else Secrecy.PUBLIC
        roll = self.roll_call.take(call, num_steps, secrecy, self.radio.meter.air_s)
        if isinstance(roll, dict) and roll:
            return roll
        if isinstance(roll, dict):
            meeting = Meeting({call: (num_steps, self.device)}, nan, has_averaged=False)
            self._warn_once("a secure mean or average has no result, since a device was restarting or behind")
        elif min(roll.callers) is Call.MEAN:
            meeting = Meeting(roll.callers, self._mean_of_number(value, roll, call), has_averaged=False)
        else:
            meeting = Meeting(roll.callers, 0.0, self._average_models_(roll, call), roll.notice.cut)
        reducer.move_to(Position(position.round, position.call + 1))
        # Without a mean, validation must decide nothing; others may have got one.
        return {} if np.isnan(meeting.mean) and not self.experiment.has_script else meeting

    def _averages(self, call: Call) -> bool:
        return call is Call.EXACT or (call is Call.LEAVE and self.experiment.has_final_average)

    def _has_own_model(self, call: Call) -> bool:
        """Say whether a call would average weights that a script or a final round has changed since a sum."""
        is_trained = self.experiment.has_final_rounds and call is Call.EXACT
        may_be_own = is_trained or (self.experiment.has_script and self._averages(call))
        return may_be_own and not torch.equal(self.x, self.common)

    def _mean_of_number(self, number: float, roll: Roll, call: Call) -> float:
        self._note_meeting(roll)
        parts = torch.tensor(split_number(number, self.experiment.devices), dtype=torch.float64)
        if len(roll.members_with(*_PRIVATE)) < roll.num_required:
            self._warn_once(f"a secure mean needs {roll.num_required} devices, and fewer asked for it")
        elif self._mean_(parts, roll, counts=call is Call.MEAN):
            return float(parts[0] + parts[1] * large_unit(self.experiment.devices))
        else:
            self._warn_once("a device was lost during a secure mean, so that has no result")
        return nan

    def _average_models_(self, roll: Roll, call: Call) -> bool:
        """Replace x by the mean of the models if the call asks for that; return whether it has happened."""
        served = min(roll.callers)
        if not self._averages(served):
            return False
        self._note_meeting(roll)
        # The model of a device in another call is not among those that the roll call has checked.
        counts = bool(self.weight) and call is served
        owners = roll.members_with(*_PRIVATE)
        if not roll.has_quorum or 0 < len(owners) < roll.num_required:
            why = "had loaded other weights" if roll.has_quorum else "were present"
            self._warn_once(
                f"an exact average was left out, so models may differ: it needs {roll.num_required} devices, "
                f"and fewer {why}"
            )
            return False
        self._require_model_fits()
        mean = self.x.detach().clone()
        is_withheld = self.device in owners and not self.ledger.admit(
            digest_of(mean),
            roll.notice.position.round,
            owners,
            are_all=len(owners) == self.experiment.devices,
        )
        if not self._mean_(mean, roll, counts=counts, is_withheld=is_withheld):
            self._warn_once(
                "an exact average was left out, so models may differ: a device was lost during it, or its "
                "weights had been averaged with those of other devices before"
            )
            return False
        self.x.detach().copy_(mean)
        self.common = mean
        self._note_model(roll)
        if served is Call.LEAVE:  # this keeps each device in the run until all have the model
            nothing = Notice(Position(0), Status.WAITING, values=NO_SHARE)
            self._continue(roll.notice.position._replace(stage=2), roll.notice.cut, nothing, _add)
        return True

    def _mean_(self, values: torch.Tensor, roll: Roll, *, counts: bool, is_withheld: bool = False) -> bool:
        """Replace values by their mean, bucket by bucket; False as soon as the masks do not cancel.

        A share that is sent again after a fault has the same masks, so a smaller sum stays hidden.
        """
        masks = roll.masks
        is_member = roll.keys.get(self.device) == masks.public_key
        if is_member:
            masks.agree(roll.keys)
        dtype = np.dtype("<f8" if values.dtype is torch.float64 else "<f4")

        def finish(total: Notice) -> Notice:
            return total._replace(values=mean_of(total.values, len(roll.keys), dtype))

        result = roll.notice
        for number, bucket in enumerate(torch.split(values, bucket_values(self._bucket_bytes))):
            if is_withheld:
                share = NO_SHARE
            elif is_member:
                share = masks.hide(bucket.cpu().numpy(), counts=counts)
            else:  # it was left out of the roll call, and may still get the result
                share = np.zeros(WORD_BYTES * (HEAD_WORDS + len(bucket)), np.uint8)
            self.reducer.move_to(roll.notice.position._replace(stage=1, bucket=number))
            own = Notice(Position(0), Status.WAITING, values=share)
            outcome = self.reducer.reduce(own, _add, result.cut, finish=finish)
            assert isinstance(outcome, Notice)
            result = outcome
            self._count_packets(share, result)
            if len(result.values) != dtype.itemsize * len(bucket):
                return False
            bucket.copy_(bring(result.values.view(dtype), bucket.device))
        return True

    def _require_model_fits(self) -> None:
        limit = largest_value(self.experiment.devices)
        for extreme in torch.aminmax(self.x.detach()):
            _require_fit(float(extreme), limit, "a parameter", "lower the learning rate, or scale the data")

    def _note_meeting(self, roll: Roll) -> None:
        """Wait for the slowest member in simulated time, and note which links have worked."""
        radio = self.radio
        radio.meter.advance_clock(max(radio.meter.air_s, float(roll.entries["air_s"].max())))
        peers = self.roll_call.peers
        for device in self._place_in(roll.notice).links:
            radio.counters.add_link(device)
        for device in peers.neighbours.keys() - roll.keys.keys():
            radio.counters.links[device].missing = "dead" if peers.inbox.is_dead(device) else "wall"

    def _count_packets(self, share: Bytes, result: Notice) -> None:
        """Count a share for the parent and a result for each child, also if the sum is discarded."""
        place = self._place_in(result)
        for device in place.links:
            num_bytes = len(share if device == place.parent else result.values)
            self.radio.counters.links[device].packets_sent += -(
                -num_bytes // self.experiment.codec.packet_bytes
            )

    def _note_model(self, roll: Roll) -> None:
        """Record where the values of a new model have come from."""
        for device in self._place_in(roll.notice).links:
            self.radio.counters.links[device].attempts += 1
        self._note_sources(roll.notice, self.experiment.devices)

    def _place_in(self, result: Notice) -> Place:
        """Return this device's place without the warnings of plain calls, since the roll call has its own."""
        return self.reducer.place(self.device, result.cut)

    def _discard(self, reason: str, remedy: str = "") -> bool:
        self._warn_once(f"the updates of at least one round were discarded, since {reason}{remedy}")
        return False

    def _warn_once(self, line: str) -> None:
        if line not in self._told:
            self._told.add(line)
            warn(line)


def _require_fit(value: float, limit: float, what: str, remedy: str) -> None:
    if not abs(value) < limit:
        raise RunError(
            f"aggregation.secure: {what} is not finite, or beyond the limit of {limit:.3g}; {remedy}"
        )


def _add(first: Notice, second: Notice) -> Notice:
    return first._replace(values=add_shares(first.values, second.values))
