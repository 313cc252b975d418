"""Convergence bounds of a run: agreement, least link quality, rounds to a target, and the best split.

Equations are those of docs/theory.md. Bounds rank choices; they do not predict losses.
"""

from dataclasses import dataclass
from math import ceil, inf, isfinite, sqrt

import numpy as np

from coordinator.network.network import Network
from coordinator.schedule.epochs import Epochs
from hearsay.planning.convergence.findings import (
    Agreement,
    BestSplit,
    Complexity,
    LeastSuccess,
    PlannedBounds,
    TolerableNoise,
)
from hearsay.planning.convergence.setting import Setting
from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.link.budgets.step_rule import bound_shape
from protocol.radio.analog import NO_PATH_SNR, mean_noise_energy
from protocol.radio.hardware import fleet
from protocol.theory.bounds import (
    GOSSIP_STEP_LIMIT,
    analog_bound,
    averaging_bound,
    harmonic_mean,
    largest_gossip_learning_rate,
    tolerable_noise,
    violated_conditions,
)
from protocol.theory.constants import Constants
from protocol.theory.gossip.communication import broadcast_bits, communication_complexity, unicast_bits
from protocol.theory.gossip.contraction import consensus_rate
from protocol.theory.gossip.minimum import (
    minimum_gossip_steps,
    minimum_success,
    minimum_success_probability,
    required_consensus_rate,
)
from protocol.theory.gossip.split import SplitCosts, best_split

MAX_GOSSIP_STEPS = 16
"""Most gossip steps tried for the split between computing and communicating."""


def plan_agreement(experiment: Experiment, network: Network, epochs: Epochs) -> Agreement:
    """Return how fast gossip reaches consensus, from each link's own probability of success."""
    success = [float(epochs.success[edge]) for edge in network.graph.edges]
    rho = epochs.contraction()
    return Agreement(
        contraction=rho,
        num_gossip_steps=experiment.aggregation.gossip_steps,
        consensus_rate=consensus_rate(rho, num_gossip_steps=experiment.aggregation.gossip_steps),
        success_min=min(success),
        success_mean=float(np.mean(success)),
    )


def plan_bounds(setting: Setting, constants: Constants) -> PlannedBounds:
    """Return the convergence bound of a run, and what follows from it."""
    training, target = setting.training, setting.experiment.theory.target
    exact = setting.plan.event.aggregation != "gossip"
    bound = _averaging(setting, constants) if exact else _gossip(setting, constants)
    rounds = None
    if target is not None and not bound.violated and target > bound.floor:
        rounds = max(1, ceil(bound.gain / (target - bound.floor)))
    return PlannedBounds(
        of="B1" if exact else "B3" if setting.experiment.radio.kind == "analog" else "B2",
        local_steps=training.num_local_steps,
        value=None if bound.violated else bound.gain / training.num_rounds + bound.floor,
        learning_rate=training.learning_rate,
        learning_rate_at_most=bound.learning_rate_at_most,
        violated=bound.violated,
        rounds_to_target=rounds,
        least_success=_least_success(setting, constants),
        complexity=_complexity(setting, constants),
        splits=tuple(_splits(setting, constants)),
        tolerable_noise=_tolerable_noise(setting, constants),
    )


@dataclass(frozen=True)
class _Bound:
    """The bound gain / K + floor for K rounds; it holds if no condition is violated."""

    gain: float
    floor: float
    learning_rate_at_most: float
    violated: tuple[str, ...]


def _averaging(setting: Setting, constants: Constants) -> _Bound:
    shape, tau = bound_shape(setting.experiment), np.array(setting.first_local_steps, dtype=np.float64)
    eta, L, tref = setting.training.learning_rate, constants.smoothness, harmonic_mean(tau)
    gain = shape.a / tref
    drifts = tau * (tau - 1)
    limits = [1 / (2 * L * tref)]
    if drifts.any():
        limits += [1 / (2 * L * sqrt(drifts.max())), sqrt(3 / 32 / drifts.mean()) / L]
    return _Bound(
        gain=gain,
        floor=averaging_bound(shape, tau, num_rounds=1) - gain,
        learning_rate_at_most=min(limits),
        violated=tuple(
            f"{violation.condition} = {violation.value:.3g} > {violation.limit:.3g}"
            for violation in violated_conditions(constants, tau, learning_rate=eta)
        ),
    )


def _gossip(setting: Setting, constants: Constants) -> _Bound:
    training, rate = setting.training, setting.rate
    tau, eta = training.num_local_steps, training.learning_rate
    gain = 2 * constants.initial_gap / (eta * tau)
    at_most = largest_gossip_learning_rate(constants, num_local_steps=tau, consensus_rate=rate)
    violated = () if eta <= at_most else (f"eta = {eta:.3g} > delta / (4 sqrt(10) L tau) = {at_most:.3g}",)
    noise_power = 0.0
    if setting.experiment.radio.kind == "analog":
        noise_power = (
            noise_per_norm_sq(setting.experiment, setting.network) * setting.described.parameters_norm_sq
        )
    whole = analog_bound(constants, training, consensus_rate=rate, noise_power=noise_power)
    return _Bound(gain, whole - gain / training.num_rounds, at_most, violated)


def _least_success(setting: Setting, constants: Constants) -> LeastSuccess:
    """Return the least success probability for the target; without one, for the learning rate."""
    training, target = setting.training, setting.experiment.theory.target
    weights, gossip_steps = setting.network.weights.toarray(), setting.experiment.aggregation.gossip_steps
    steepness = training.learning_rate * constants.smoothness * training.num_local_steps
    needed: float | None = GOSSIP_STEP_LIMIT * steepness
    probability, learning_rate = None, None
    if target is not None:
        needed = required_consensus_rate(constants, training, target=target)
        found = minimum_success(constants, training, weights, target=target, num_gossip_steps=gossip_steps)
        probability, learning_rate = found.probability, found.learning_rate
    elif needed is not None:
        probability = minimum_success_probability(weights, needed, num_gossip_steps=gossip_steps)
    below: list[tuple[int, int]] = []
    if probability is not None:
        below = [edge for edge in setting.network.graph.edges if setting.epochs.success[edge] < probability]
    return LeastSuccess(
        consensus_rate_needed=needed,
        probability=probability,
        is_met=needed is not None and setting.rate >= needed,
        links_below=tuple(below),
        num_gossip_steps=None
        if needed is None
        else minimum_gossip_steps(setting.epochs.contraction(), needed),
        learning_rate=learning_rate,
    )


def _complexity(setting: Setting, constants: Constants) -> Complexity | None:
    target, training, rate = setting.experiment.theory.target, setting.training, setting.rate
    if target is None or rate <= 0 or setting.experiment.radio.kind == "analog":
        return None
    found = communication_complexity(
        constants,
        num_devices=training.num_devices,
        num_local_steps=training.num_local_steps,
        consensus_rate=rate,
        target=target,
    )
    gossip_steps, graph = setting.experiment.aggregation.gossip_steps, setting.network.graph
    if setting.epochs.cost_inputs.cast == "unicast":
        bits = unicast_bits(
            found.num_rounds,
            num_gossip_steps=gossip_steps,
            num_edges=graph.number_of_edges(),
            payload_bits=setting.payload_bits,
        )
    else:
        bits = broadcast_bits(
            found.num_rounds,
            num_gossip_steps=gossip_steps,
            num_devices=len(graph),
            payload_bits=setting.payload_bits,
        )
    return Complexity(learning_rate=found.learning_rate, rounds=found.num_rounds, bits=bits)


def _splits(setting: Setting, constants: Constants) -> list[BestSplit]:
    devices, gossip_step = fleet(setting.experiment), setting.one_gossip_step
    budget_j = sum(own.budget_j for own in devices)
    budget_s = min(own.budget_air_s for own in devices)
    idle_w = sum(own.idle_power_w for own in devices)
    local_s = max(own.local_step_air_s for own in devices)
    found = []
    for resource, prices in (
        (
            "joules",
            SplitCosts(
                budget=budget_j if isfinite(budget_j) else setting.run.joules,
                local_step=sum(own.local_step_j for own in devices) + idle_w * local_s,
                gossip_step=float(gossip_step.radio_j.sum()) + idle_w * gossip_step.air_s,
            ),
        ),
        (
            "seconds",
            SplitCosts(
                budget=budget_s if isfinite(budget_s) else setting.run.air_s,
                local_step=local_s,
                gossip_step=gossip_step.air_s,
            ),
        ),
    ):
        if not 0 < prices.gossip_step < inf:
            continue
        split = best_split(
            constants,
            prices,
            learning_rate=setting.training.learning_rate,
            contraction=setting.epochs.contraction(),
            max_gossip_steps=max(MAX_GOSSIP_STEPS, setting.experiment.aggregation.gossip_steps),
        )
        if split is not None:
            found.append(
                BestSplit(
                    resource=resource,
                    budget=prices.budget,
                    local_steps=split.num_local_steps,
                    gossip_steps=split.num_gossip_steps,
                    rounds=split.num_rounds,
                )
            )
    return found


def _tolerable_noise(setting: Setting, constants: Constants) -> TolerableNoise | None:
    experiment, training = setting.experiment, setting.training
    target, rate = experiment.theory.target, setting.rate
    if experiment.radio.kind != "analog" or target is None or rate <= 0:
        return None
    if training.learning_rate > largest_gossip_learning_rate(
        constants, num_local_steps=training.num_local_steps, consensus_rate=rate
    ):
        return None
    total = tolerable_noise(constants, training, consensus_rate=rate, target=target)
    per_norm_sq = noise_per_norm_sq(experiment, setting.network)
    return TolerableNoise(
        noise_power_sum=total,
        noise_per_norm_sq=per_norm_sq,
        sent_norm_sq=setting.described.parameters_norm_sq,
        norm_sq_at_most=total / training.num_rounds / per_norm_sq,
    )


def noise_per_norm_sq(experiment: Experiment, network: Network) -> float:
    """Return nu^2 / ||s||^2 of one round: sum over its gossip steps, mean over receivers and fades.

    Per gossip step this is E[max_j W_ij^2 / (SNR_ij g_ij)] over the senders that are not silent, if all sent
    vectors have the same norm. Equation (23) of docs/theory.md.
    """
    radio = experiment.radio

    def noise(needs: Floats) -> float:
        return mean_noise_energy(needs, radio.fade, gain_threshold=radio.analog.gain_threshold)

    total = 0.0
    for receiver, neighbours in network.graph.adjacency():
        snrs = {sender: 10 ** (link["mean_sinr_db"][receiver] / 10) for sender, link in neighbours.items()}
        needs = np.array(
            [
                network.weights[receiver, sender] ** 2 / snr
                for sender, snr in snrs.items()
                if snr > NO_PATH_SNR
            ]
        )
        if radio.analog.superposition == "over_the_air":
            total += noise(needs)
        else:
            total += noise(np.ones(1)) * float(needs.sum())
    return experiment.aggregation.gossip_steps * total / len(network.graph)
