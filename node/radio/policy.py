"""The policy on one device: what it knows at the start of a round, and what it decides."""

from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from statistics import harmonic_mean
from typing import Any, NamedTuple

import numpy as np

from protocol.arrays import Bools, Floats
from protocol.components.loader import short
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER
from protocol.host.notes import warn
from protocol.link.access.medium_access import Access
from protocol.link.access.rhythm import training_s
from protocol.link.access.round_slots import Decided
from protocol.link.access.server_turns import uplink_layout
from protocol.link.budgets.step_rule import round_costs
from protocol.policy.channels import Channels
from protocol.policy.decider import Decider
from protocol.policy.decision import TOLERANCE, Decision, Decisions, complete
from protocol.policy.frames import Frames
from protocol.policy.limits import Limits
from protocol.policy.reserves import ReserveWatch, worst_cases
from protocol.policy.round_energy import RoundEnergy
from protocol.policy.state import Private, RoundState
from protocol.radio.hardware import fleet
from protocol.theory.caps import cap
from protocol.topology.links import Links
from protocol.topology.places import Places
from protocol.topology.topology import Topology
from protocol.wire.choice import FULL_BITS, Choice
from protocol.wire.codecs.codec import Layout
from protocol.wire.messages.from_coordinator import Start


class DevicePolicy:
    """Gives the policy the state of each round."""

    def __init__(
        self, experiment: Experiment, start: Start, access: Access, layout: Layout, device: int
    ) -> None:
        self._experiment, self._device, self._num_samples = experiment, device, start.num_samples
        sent = uplink_layout(experiment, layout) if experiment.aggregation.num_servers else layout
        frames = Frames(access, sent, start.packet_errors)
        self._channels = Channels(experiment, frames, start.mean_snrs_db, Places(experiment, start.replay))
        self.limits = Limits.of(experiment, access.bandwidth_hz)
        self.decider = Decider(experiment, self.limits)
        self.energy: RoundEnergy | None = None
        """None unless batteries recharge."""
        if experiment.budget.recharges:
            self.energy = RoundEnergy(experiment, self.limits, self._channels, layout)
        self._reserves = ReserveWatch(experiment.devices)
        self.warn_once = cache(warn)
        """Reports a warning, unless this device has done so before."""
        self.trained = Private()
        """Loss and update norm of this device's latest local steps."""
        self.decided: Decisions | None = None
        """The decision of this round, if this device knows that of all devices."""
        self.public: Decisions | None = None
        """In gossip with a public policy: its decision for all devices, before any of them rests."""
        self.received: dict[str, float] = {}
        """On a client: the values that the policy has added for it in this round."""
        self._work: tuple[Choice, dict[str, Floats]] | None = None
        """On a tree or a ring: this device's latest choice, with the values that the policy has added."""

    @property
    def is_private(self) -> bool:
        """Whether decisions depend on values that only a device itself knows, such as its battery."""
        return self.decider.is_private or self.energy is not None

    def affordable_at_server(
        self, round_: int, decided: Decisions, private: Mapping[int, Private], left: Decisions | None = None
    ) -> Decisions:
        """Return a server's decision without the devices whose batteries cannot pay for it.

        left: the decision without the clients that already rest, for which a channel function was last
        called. Of the clients with some charge, only the poorest then rests, since that may improve the
        channel of the others.
        """
        if self.energy is None:
            return decided
        devices = np.arange(self._experiment.devices)
        levels_j = self._of_each(private, "battery_j")
        needed_j = self.energy.with_server(round_, decided)
        is_low = _lacks(levels_j, needed_j)
        decided = left or decided
        wanted_j = np.where(decided.trains | (devices == SERVER), needed_j, np.nan)
        if left and (low := np.flatnonzero(is_low & decided.trains & (devices != SERVER))).size:
            poorest = low[np.argmin(levels_j[low] / needed_j[low])]
            rests = np.isin(devices, low[(low == poorest) | (levels_j[low] == 0)])
            self._watch_reserves(private, wanted_j, rests)
            return decided.resting(rests)
        self._watch_reserves(private, wanted_j, is_low)
        decided = decided.resting(is_low & (devices != SERVER))
        if not (is_low[SERVER] and _lacks(levels_j, self.energy.with_server(round_, decided))[SERVER]):
            return decided
        if decided.trains[devices != SERVER].any():
            self.warn_once(
                "all clients rested in rounds that the server's battery could not pay for; to give it mains "
                "power, begin a list in budget.joules with inf"
            )
        return decided.resting(np.ones_like(is_low))

    def affordable_choice(
        self, round_: int, own: Private, links: Bools, decided: Decisions, choice: Choice, round_s: float
    ) -> Choice:
        """Return the choice of a device without a server, or rest if its battery cannot pay for the round.

        The other arguments are those of `RoundEnergy.in_gossip`.
        """
        assert self.energy is not None
        is_common = not self.decider.is_private
        needed_j = self.energy.in_gossip(
            round_, self._device, links, decided, is_common=is_common, round_s=round_s
        )
        takes_part = choice.trains or choice.sends
        is_low = _lacks(own.battery_j, needed_j)
        self._watch_reserves({self._device: own}, np.array(needed_j if takes_part else np.nan), is_low)
        return choice.resting() if is_low else choice

    def alone(self, round_: int, own: Private) -> tuple[Choice, float]:
        """Return the choice of an isolated device, and the length of its round, which is that of gossip."""
        decided = complete(Decision(sends=False), self.limits, has_server=False)
        no_links = np.zeros((self._experiment.devices,) * 2, dtype=np.bool_)
        round_s = max(training_s(self._experiment))
        choice = self.affordable_choice(round_, own, no_links, decided, decided.of(self._device), round_s)
        return choice, round_s

    def choose_work(self, round_: int, own: Private) -> Choice:
        """Return this device's choice on a tree or a ring; raises BadInput.

        The policy is called once for each round, also for those that the device has missed.
        """
        decider, current = self.decider, self.decider.values
        while decider.next_round <= round_:
            found = decider.decide(self.state(decider.next_round, {self._device: own}), device=self._device)
            self._work, decider.values = (found.of(self._device), decider.values), current
        assert self._work is not None
        return self._work[0]

    def begin_work(self, round_: int, own: Private) -> Choice:
        """Return the result of `choose_work` at the start of its round, and report its values in that."""
        self.choose_work(round_, own)
        assert self._work is not None
        choice, self.decider.values = self._work
        return choice

    def first_round(self) -> tuple[float, float]:
        """Return the harmonic mean of all first local steps, and this device's wait for the slowest [s].

        No frame has announced them, but all devices know each other's budgets.
        """
        devices = fleet(self._experiment)
        unspent = [Private(own.budget_j, energy_spent_j=0.0) for own in devices]
        state = self.state(0, dict(enumerate(unspent)))
        most = [cap(own.budget, round_costs(own, 0.0, 0.0), num_rounds=1).num_local_steps for own in devices]
        steps = np.minimum(Decider(self._experiment, self.limits).decide(state).local_steps, most)
        busy_s = steps * state.local_step_s
        return harmonic_mean(steps[steps > 0].tolist() or [0]), float(busy_s.max() - busy_s[self._device])

    def _of_each(self, private: Mapping[int, Private], name: str) -> Floats:
        return np.array([getattr(private.get(d, Private()), name) for d in range(self._experiment.devices)])

    def _watch_reserves(self, private: Mapping[int, Private], needed_j: Floats, rests: Bools) -> None:
        """Warn once a device has rested only because its battery reserves a cost that it cannot know."""
        if not (cases := worst_cases(self._experiment, is_private=self.decider.is_private)):
            return
        levels_j = self._of_each(private, "battery_j")
        spent_j = self._of_each(private, "energy_spent_j")
        if self._reserves.observe(levels_j, needed_j, spent_j, rests):
            self.warn_once(
                "budget.harvest_joules: some devices rested although their batteries held more than their "
                f"rounds have cost, because a battery reserves the worst case: {'; '.join(cases)}. Avoid "
                "that case, or raise budget.joules and capacity_joules"
            )

    def values_of(self, device: int) -> dict[str, float]:
        """Return the values that the policy has added for a device in this round."""
        return self.received or {name: float(each[device]) for name, each in self.decider.values.items()}

    @property
    def logged(self) -> dict[int, dict[str, float]]:
        """The values that this device reports: a server's policy also has some for silent clients."""
        experiment = self._experiment
        devices = range(experiment.devices) if experiment.aggregation.num_servers else [self._device]
        return {device: self.values_of(device) for device in devices} if self.decider.values else {}

    def known(self, own: Choice, neighbours: Iterable[int]) -> dict[int, dict[str, float]]:
        """Return `GossipStep.decisions`."""
        others = {device: self.decided.of(device) for device in neighbours} if self.decided else {}
        return {d: one._asdict() | self.values_of(d) for d, one in (others | {self._device: own}).items()}

    def state_dict(self) -> dict[str, Any]:
        """Return the memory of the policy, and this device's private values."""
        return self.decider.state_dict() | {
            "trained": list(self.trained),
            "num_samples": list(self._num_samples),
            **({"work": [list(self._work[0]), self._work[1]]} if self._work else {}),
        }

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        self.decider.load_state_dict(state)
        self.trained = Private(*state["trained"])
        if "work" in state:
            self._work = Choice(*state["work"][0]), state["work"][1]
        # They are not sent again if a device has left meanwhile.
        self._num_samples = self._num_samples or tuple(state["num_samples"])

    def state(
        self,
        round_: int,
        private: dict[int, Private],
        links: Links | None = None,
        *,
        absent: Sequence[int] = (),
    ) -> RoundState:
        """Return what the policy reads in a round; private: by device, as far as it is known here."""
        return RoundState(
            self._experiment,
            self.limits,
            self._channels,
            round_,
            links=links,
            private=private,
            num_samples=self._num_samples,
            absent=absent,
        )


def _lacks(level_j: Floats | float, needed_j: Floats | float) -> Bools:
    """Say whether a battery is too low. One that holds exactly enough must not fail by rounding."""
    return np.asarray(level_j < needed_j * (1 - TOLERANCE))


class GossipDecision(NamedTuple):
    """The result of the policy in a round of gossip."""

    links: Links
    """Those of the graph, before the decision."""
    choice: Choice
    decided: Decided | None
    """None if private values or batteries decide, so that a device knows only its own choice."""
    delay_s: float
    """Without `decided`: the time by which the extra time of some devices postpones the slots."""


class GossipPolicy:
    """Calls the policy in each round of gossip, as every other device does."""

    def __init__(self, experiment: Experiment, policy: DevicePolicy, topology: Topology, device: int) -> None:
        self._experiment, self._policy, self._topology, self._device = experiment, policy, topology, device
        graph = experiment.graph
        is_static = not (graph.has_edges_by_round or graph.sleep_share or experiment.devices_leave)
        self._static = topology.at(0) if is_static else None
        self._newest: tuple[Links, bytes, Decided] | None = None
        self._repeated: tuple[Decisions, GossipDecision] | None = None
        training = experiment.training
        # With local epochs the planned step is the mean one, and the first steps of a pass are longer.
        samples = training.batch_size * training.gradients_per_step
        self._step_s = np.array(
            [own.compute_air_s(samples * own.cycles_per_sample) for own in fleet(experiment)]
        )
        self._training_s = np.array(training_s(experiment))

    def decide(self, round_: int, own: Private) -> GossipDecision:
        """Return the decision of a round; raises BadInput.

        A device that was away first repeats the calls that it has missed, so that its policy has the same
        memory as that of the others.
        """
        decider = self._policy.decider
        while decider.next_round < round_ and not decider.is_private:
            self._call(decider.next_round, own)
        links, found = self._call(round_, own)
        self._policy.decided = None if self._policy.is_private else found
        self._policy.public = None if decider.is_private else found
        if not (self._repeated and self._repeated[0] is found and self._repeated[1].links is links):
            self._repeated = found, self._for_device(round_, links, found)
        return self._repeated[1]

    def within_battery(self, round_: int, own: Private, round_s: float) -> Choice:
        """Return the latest choice, or rest if the battery cannot pay for it in a round of round_s."""
        assert self._repeated is not None
        found, decision = self._repeated
        links = self._policy.state(round_, {}, decision.links).links
        return self._policy.affordable_choice(round_, own, links, found, decision.choice, round_s)

    def _for_device(self, round_: int, links: Links, found: Decisions) -> GossipDecision:
        decider, choice = self._policy.decider, found.of(self._device)
        if not links.awake[self._device]:
            choice = choice.resting()
        elif decider.is_private and not choice.sends and self._experiment.radio.contends:
            raise BadInput(
                f"policy.kind = {short(self._experiment.policy.kind)}: round {round_}: device "
                f"{self._device}: sends = False depends on private values, but radio.access = "
                f"{self._experiment.radio.access} must know all senders; use tdma"
            )
        decided = None if self._policy.is_private else self._decided(links, found)
        if self._experiment.radio.senses_power:
            decided = self._with_powers(decided, found)
        delay_s = 0.0 if decided else (self._training_s + found.extra_s).max() - self._training_s.max()
        return GossipDecision(links, choice, decided, float(delay_s))

    def _with_powers(self, decided: Decided | None, found: Decisions) -> Decided | None:
        """Add the chosen powers for a contention, or warn that they are not known."""
        powers_db = found.tx_power_dbm - self._policy.limits.max_tx_power_dbm
        if not powers_db.any():
            return decided
        if decided:
            return decided._replace(powers_db=tuple(powers_db.tolist()))
        self._policy.warn_once(
            f"radio.sensing = power: policy.kind = {short(self._experiment.policy.kind)} reads private "
            "values, so sensing and interference assume full power; read only public ones"
        )
        return None

    def _call(self, round_: int, own: Private) -> tuple[Links, Decisions]:
        links = self._static or self._topology.at(round_)
        state = self._policy.state(round_, {self._device: own}, links)
        return links, self._policy.decider.decide(state, device=self._device)

    def _decided(self, links: Links, found: Decisions) -> Decided:
        """Return what a common decision means for the slots; the same object while it does not change."""
        key = b"".join(
            one.tobytes()
            for one in (
                found.sends,
                found.band_share,
                found.bits,
                found.local_steps,
                found.cpu_hz,
                found.extra_s,
            )
        )
        if self._newest and self._newest[0] is links and self._newest[1] == key:
            return self._newest[2]
        # The weights of the other links stay, so the mixing matrix stays symmetric if it was.
        kept = found.sends[links.senders] & found.sends[links.receivers]
        used = Links(links.senders[kept], links.receivers[kept], links.weights[kept], links.awake)
        limits, senders = self._policy.limits, np.unique(used.senders)
        bands = found.band_share[senders] / limits.min_band_share
        bits = np.where(found.bits < limits.max_bits, found.bits, FULL_BITS)[senders]
        fastest_s = np.minimum(found.local_steps * self._step_s, self._training_s)
        longest_s = float((fastest_s * (limits.max_cpu_hz / found.cpu_hz) + found.extra_s).max())
        formats = frozenset(zip(bands.tolist(), bits.tolist(), strict=True))
        self._newest = links, key, Decided(used, longest_s, formats)
        return self._newest[2]
