"""Finds out why the radio has lost every packet on some links: noise, interference or collisions."""

from collections import Counter
from collections.abc import Collection

from coordinator.results.history.history import History
from coordinator.results.log.events import Edge
from protocol.components.loader import short
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment
from protocol.link.quality import remedy_for_interference
from protocol.radio.hardware import hardware
from protocol.radio.link_budget import mean_packet_loss
from protocol.radio.modulation import permitted

MAX_EDGES = 50
"""The links that are examined, since each takes some means over the fading."""
USABLE_LOSS = 0.5
"""A link with a lower expected loss would have delivered some packets."""
_STRONGER_LINKS = {
    "geometry": "raise radio.tx_power_dbm",
    "given": "raise radio.snr_db",
    "matrix": "raise the SNR in radio.snr_file",
    "trace": "raise their SNR",
    "none": "lower radio.packet_loss or radio.ber",
}


def explain_losses(run: History, experiment: Experiment, links: Collection[tuple[int, int]]) -> str:
    """Return the causes for which some links have delivered nothing, each with its remedy."""
    radio = experiment.radio
    if radio.has_custom_channel:
        return f"check what radio.channel = {short(radio.channel)} returns for them"
    if radio.kind == "analog" and is_custom(radio.transceiver):
        return f"check why radio.transceiver = {short(radio.transceiver)} keeps their senders silent"
    if radio.kind == "analog" and radio.fading != "none":  # otherwise only a sender without a path is silent
        return "their senders were silent in fades, so lower radio.analog.gain_threshold"
    edges = [edge for edge in run.started.edges if edge.devices in links or edge.devices[::-1] in links]
    if radio.kind != "digital" or not edges:
        return _STRONGER_LINKS[radio.snr]
    causes = Counter(_cause(run, experiment, edge) for edge in edges[:MAX_EDGES])
    return "; on some, ".join(cause for cause, _ in causes.most_common())


def _cause(run: History, experiment: Experiment, edge: Edge) -> str:
    """Return the first impairment that explains a dead link: noise, lowered power, then other senders."""
    radio = experiment.radio
    stronger = _STRONGER_LINKS[radio.snr]
    collisions = "collisions destroyed them, so set radio.access = tdma, or tune [radio.contention]"
    snrs_db = [one for one in edge.mean_snr_db if one is not None]
    sinrs_db = [one for one in edge.mean_sinr_db if one is not None]
    if not (radio.has_snr and snrs_db):
        return collisions if radio.contends and max(edge.packet_loss) < USABLE_LOSS else stronger
    rise_db = min(snrs_db) - min(sinrs_db)
    sent_db = min(
        snr_db + _power_change_db(run, experiment, sender)
        for snr_db, sender in zip(snrs_db, edge.devices[::-1], strict=True)
    )
    if radio.packet_errors == "formula":
        is_weak = _is_too_weak(run, experiment, min(snrs_db))
        is_weakened = _is_too_weak(run, experiment, sent_db)
    else:  # the log lacks the table; from 3 dB on, interference exceeds the noise
        is_weak = max(edge.packet_loss) >= USABLE_LOSS and rise_db < 3
        is_weakened = sent_db < min(snrs_db) - max(rise_db, 3)
    noise = f"noise destroyed them, so {stronger}"
    if is_weak:
        return noise
    if is_weakened:
        return "noise destroyed them at the power that the policy chose, so raise that"
    if radio.contends:
        return collisions
    if rise_db > 0.1:
        return f"interference destroyed them, so {remedy_for_interference(radio)}"
    return noise  # in a long fade, or after the devices have moved


def _power_change_db(run: History, experiment: Experiment, device: int) -> float:
    """Return the mean power that a policy has chosen for a device, relative to its maximum."""
    choices = run.devices[device].choices
    mean_dbm = choices.means()["tx_power_dbm"] if choices else None
    return 0.0 if mean_dbm is None else mean_dbm - hardware(experiment, device).tx_power_dbm


def _is_too_weak(run: History, experiment: Experiment, snr_db: float) -> bool:
    """Say whether noise alone destroys most packets at a mean SNR."""
    radio = experiment.radio
    if is_custom(radio.fading):  # reading a run must not call its code
        radio = radio.model_copy(update={"fading": "none"})
    packet_bits = 8 * min(experiment.codec.packet_bytes, run.started.payload_bytes)
    return mean_packet_loss(radio, snr_db, packet_bits, modulation=permitted(radio)[0]) >= USABLE_LOSS
