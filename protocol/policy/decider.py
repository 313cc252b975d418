"""Calls the policy of an experiment in each round, checks its decision, and keeps its memory."""

from collections.abc import Callable, Mapping
from copy import copy, deepcopy
from dataclasses import replace
from typing import Any

import numpy as np

from protocol.arrays import Floats
from protocol.components.loader import bind_first, locate_error, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, chosen
from protocol.policy.baselines import BASELINES, invert_channel
from protocol.policy.decision import (
    TOLERANCE,
    Decision,
    Decisions,
    InvalidDecision,
    complete,
    custom_values,
    fingerprint,
)
from protocol.policy.limits import Limits
from protocol.policy.state import RoundState

_KEY = "policy.kind"
NUM_TRIED_ROUNDS = 3
"""The first rounds, in which gossip checks that a choice does not depend on the private values of others."""


def load_policy(experiment: Experiment) -> Callable[[RoundState], object]:
    """Return the policy of an experiment, with its options; raises BadInput."""
    kind = experiment.policy.kind
    if not is_custom(kind):
        return BASELINES.get(kind, lambda _: Decision())
    return bind_first(_KEY, kind, thaw(experiment.policy.options), takes="hearsay.RoundState")


class Decider:
    """The policy of one run, on one device."""

    def __init__(self, experiment: Experiment, limits: Limits) -> None:
        self._experiment, self._limits = experiment, limits
        self._policy = load_policy(experiment)
        self._memory: dict[Any, Any] = {}
        self.is_private = False
        """Whether the policy has ever read a private value; its memory may then contain one."""
        self.next_round = 0
        self.values: dict[str, Floats] = {}
        """The values that the policy has added to its latest decision."""
        self._before_call: dict[str, Any] | None = None
        """With a script, which saves its state amid a round and begins that round again."""
        self._newest: tuple[object, Decisions] | None = None

    def state_dict(self) -> dict[str, Any]:
        """Return what the policy keeps between rounds."""
        return self._before_call or self._state()

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        self._memory, self.is_private = state["memory"], state["is_private"]
        self.next_round, self._before_call = state["next_round"], None

    def decide(self, state: RoundState, *, device: int | None = None) -> Decisions:
        """Return the decisions of a round; raises BadInput with the round, the device and the value.

        device: in gossip, the one that calls. After a private read, only its own values count.
        """
        if self._experiment.has_script:
            self._before_call = deepcopy(self._state())
        try:
            is_tried = state.round == 0 and is_custom(self._experiment.policy.kind)
            trial = self._call(copy(state), deepcopy(self._memory), device) if is_tried else None
            others = self._imagine_others(state, device)
            found = self._call(state, self._memory, device)
            if device is not None and self.is_private:
                self._check_independent(found, others, device)
            if device is not None and self.is_private and found.extra_s[device]:
                raise InvalidDecision(
                    f"device {device}: extra_s = {found.extra_s[device]:g}, but the policy reads private "
                    "values, so the others cannot know how long the round lasts; read only public ones, or "
                    "use a server"
                )
            if trial is not None and not all(map(np.array_equal, trial, found)):
                raise InvalidDecision(
                    "two calls with the same state decide differently; draw from state.rng, and keep values "
                    "in state.memory"
                )
            if self._limits.is_band_shared:
                self._check_band(found, state, device)
        except InvalidDecision as error:
            where = f"{_KEY} = {short(self._experiment.policy.kind)}: round {state.round}"
            raise BadInput(f"{where}: {error}") from None
        self._memory, self.next_round = state.memory, state.round + 1
        return found

    def _state(self) -> dict[str, Any]:
        return {"memory": self._memory, "is_private": self.is_private, "next_round": self.next_round}

    def _imagine_others(self, state: RoundState, device: int | None) -> list[RoundState]:
        """Return copies of an unread state in which the others have smaller and larger private values."""
        if device is None or state.round >= NUM_TRIED_ROUNDS:
            return []
        others = [state._with_others(device, factor) for factor in (0.5, 2.0)]
        for other in others:
            other.memory = deepcopy(self._memory)
        return others

    def _check_independent(self, found: Decisions, others: list[RoundState], device: int) -> None:
        """Raise InvalidDecision if a choice rests on the NaNs of other devices, as a mean or a rank does."""
        own, values = found.of(device), self.values
        for other in others:
            try:
                choice = self._call(other, other.memory, device).of(device)
            except InvalidDecision:  # the policy may rely on the NaNs, or on a range of values
                continue
            for name, value, again in zip(own._fields, own, choice, strict=True):
                if value != again:
                    raise InvalidDecision(
                        f"device {device}: {name} = {value} depends on the private values of other devices, "
                        "which are NaN in gossip; compare with a fixed threshold, or use a server"
                    )
        self.values = values

    def _call(self, state: RoundState, memory: dict[Any, Any], device: int | None) -> Decisions:
        state.memory = memory
        try:
            decision = self._policy(state)
        except Exception as error:  # noqa: BLE001  # of the user's code
            caller = state.server if device is None else device
            on = "" if caller is None else f"device {caller}: "
            raise InvalidDecision(f"{on}{locate_error(error)}") from None
        if not isinstance(decision, Decision):
            raise InvalidDecision(f"returns {type(decision).__name__}; return a hearsay.Decision")
        if self._experiment.radio.kind == "ideal":  # so that any policy can be compared with this baseline
            decision = replace(decision, tx_power_dbm=None, band_share=None)
        self.values = custom_values(decision, state.num_devices)
        self.is_private |= state.reads_private
        only = device if self.is_private else None
        if state.server is None:
            found = self._complete_in_gossip(decision, only)
        else:
            found = self._complete_on_server(decision, state)
        section = self._experiment.policy
        if section.power == "channel_inversion" and "tx_power_dbm" not in self._limits.fixed:
            return invert_channel(state, found, section.inversion_snr_db, is_common=only is None)
        return found

    def _complete_in_gossip(self, decision: Decision, only: int | None) -> Decisions:
        """Check and complete a decision, unless it repeats the last one; every device does so each round."""
        key = fingerprint(decision), only
        if self._newest is None or key[0] is None or key != self._newest[0]:
            self._newest = key, complete(decision, self._limits, has_server=False, only=only)
        return self._newest[1]

    def _complete_on_server(self, decision: Decision, state: RoundState) -> Decisions:
        """Check and complete a decision: only devices that are present train, and only those can send."""
        devices = np.arange(state.num_devices)
        if decision.trains is None and decision.sends is None:
            decision = replace(decision, sends=np.isin(devices, chosen(self._experiment, state.round)))
        # Masks first, since the other values of silent devices are not checked.
        asked = complete(
            Decision(trains=decision.trains, sends=decision.sends), self._limits, has_server=True
        )
        trains = asked.trains & state.available
        if trains.sum() > state.num_chosen:
            raise InvalidDecision(
                f"device {devices[trains][state.num_chosen]}: trains = True, so {trains.sum()} train; "
                f"expected at most {state.num_chosen} (aggregation.participation is the maximum)"
            )
        sends = asked.sends & trains
        # The server's own update needs no radio, and the downlink keeps the configured values.
        by_radio = replace(decision, trains=trains, sends=sends & (devices != SERVER))
        return complete(by_radio, self._limits, has_server=True)._replace(sends=sends)

    def _check_band(self, found: Decisions, state: RoundState, device: int | None) -> None:
        """Raise InvalidDecision if transmissions that must not overlap need more than the whole band."""
        shares, least = found.band_share * found.sends, self._limits.min_band_share
        if shares.max() <= least:
            return
        widest = int(shares.argmax())
        value = f"device {widest}: band_share = {shares[widest]:.10g}"
        if state.server is not None:
            total = shares.sum() - shares[state.server]
            if total > 1 + TOLERANCE:
                raise InvalidDecision(f"{value}, and the uplinks sum to {total:.10g}; expected at most 1")
            return
        if self.is_private and device is not None:
            raise InvalidDecision(
                f"{value}; expected {least:.10g}, since devices cannot divide a band by private values"
            )
        links = state.links & found.sends & found.sends[:, None]
        frames = links.sum(axis=1) if self._experiment.radio.cast == "unicast" else links.any(axis=1)
        totals = (links | links.T | np.diag(found.sends)) @ (shares * frames)
        if totals.max() > 1 + TOLERANCE:
            raise InvalidDecision(
                f"device {totals.argmax()}: band_share sums to {totals.max():.10g} over its frames and those "
                f"of its neighbours; expected at most 1"
            )
