"""The usual scheduling policies, and channel inversion. They read the same `RoundState` as a custom policy.

Each ranks links and takes the devices at their ends, up to `state.num_chosen`. With a server these links are
the uplinks. In gossip a device is of no use without a partner, so it is always chosen with one. Relays
always send, and do not count.
"""

from collections.abc import Callable

import numpy as np

from protocol.arrays import Bools, Floats
from protocol.policy.decision import Decision, Decisions
from protocol.policy.limits import MIN_TX_POWER_DBM
from protocol.policy.state import RoundState


def random(state: RoundState) -> Decision:
    """Choose links at random."""
    return Decision(sends=_ends_of_best(state, np.zeros(state.links.shape)))


def round_robin(state: RoundState) -> Decision:
    """Choose the links that have waited longest."""
    used = state.memory.setdefault("last_round", np.full(state.links.shape, -1))
    sends = _ends_of_best(state, -used, breaks_ties_at_random=False)
    active = sends | (np.arange(state.num_devices) == state.server)
    used[state.links & active & active[:, None]] = state.round
    return Decision(sends=sends)


def best_channel(state: RoundState) -> Decision:
    """Choose the links with the highest SNR in this round."""
    return Decision(sends=_ends_of_best(state, state.link_snr_db))


def proportional_fair(state: RoundState) -> Decision:
    """Choose the links whose SNR in this round is highest relative to their mean SNR."""
    is_faded = np.isfinite(state.link_snr_db)  # an ideal radio has infinite SNRs
    fades_db = np.subtract(
        state.link_snr_db, state.link_mean_snr_db, out=np.zeros(is_faded.shape), where=is_faded
    )
    return Decision(sends=_ends_of_best(state, fades_db))


BASELINES: dict[str, Callable[[RoundState], Decision]] = {
    policy.__name__: policy for policy in (random, round_robin, best_channel, proportional_fair)
}


def invert_channel(
    state: RoundState, decided: Decisions, target_snr_db: float, *, is_common: bool
) -> Decisions:
    """Lower the power of each sender to what gives its weakest receiver the target SNR.

    is_common: whether all devices know who is silent, so that such receivers do not count.
    """
    snr_db = state.snr_db
    if state.server is None and is_common:
        snr_db = np.where(state.links & decided.sends, state.link_snr_db, np.inf).min(axis=1)
    noise_db = 10 * np.log10(decided.band_share / state.min_band_share)
    needed_dbm = state.max_tx_power_dbm + target_snr_db - snr_db + noise_db
    power_dbm = np.clip(needed_dbm, MIN_TX_POWER_DBM, decided.tx_power_dbm)
    transmits = decided.sends & np.isfinite(snr_db)
    return decided._replace(tx_power_dbm=np.where(transmits, power_dbm, decided.tx_power_dbm))


def _ends_of_best(state: RoundState, scores: Floats, *, breaks_ties_at_random: bool = True) -> Bools:
    """Return which devices are chosen; scores: by sender and receiver, the highest first."""
    sends, room = np.zeros(state.num_devices, dtype=np.bool_), state.num_chosen
    if state.server is None:
        sends[: state.num_relays] = True
        a, b = np.nonzero(np.triu(state.links | state.links.T))
        of_links, room = np.fmin(scores[a, b], scores[b, a]), max(room, 2)
    else:
        a = b = np.flatnonzero(state.links[:, state.server])
        of_links = scores[a, state.server]
        sends[state.server] = state.available[state.server] and (len(a) < room or _is_turn_of_server(state))
        room -= int(sends[state.server])
    ties = state.rng.random(len(a)) if breaks_ties_at_random else np.arange(len(a))
    order = np.lexsort((ties, -of_links))
    for ends in zip(a[order].tolist(), b[order].tolist(), strict=True):
        new = {device for device in ends if not sends[device]}
        if len(new) <= room:
            sends[list(new)], room = True, room - len(new)
        if not room:
            break
    return sends


def _is_turn_of_server(state: RoundState) -> bool:
    """Give the server's own device, which has no channel to rank, the mean share of the rounds."""
    return state.round * state.num_chosen % state.num_devices < state.num_chosen
