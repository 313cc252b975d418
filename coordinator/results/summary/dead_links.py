"""The remedies for links on which the radio has lost every packet."""

from collections.abc import Collection

from coordinator.results.history.history import History
from protocol.components.loader import short
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment
from protocol.link.quality import remedy_for_interference, remedy_for_noise

MIN_RISE_DB = 0.1
"""Interference that lowers the SINR by less is not mentioned."""


def explain_losses(run: History, experiment: Experiment, links: Collection[tuple[int, int]]) -> str:
    """Return a remedy for each impairment that the links have: noise, interference or collisions."""
    radio = experiment.radio
    if radio.has_custom_channel:
        return f"check what radio.channel = {short(radio.channel)} returns for them"
    if radio.kind == "analog" and is_custom(radio.transceiver):
        return f"check why radio.transceiver = {short(radio.transceiver)} keeps their senders silent"
    if radio.kind == "analog" and radio.fading != "none":  # otherwise only a sender without a path is silent
        return "their senders were silent in fades, so lower radio.analog.gain_threshold"
    remedies = [f"against noise, {remedy_for_noise(radio)}"]
    if radio.has_snr and is_custom(experiment.policy.kind):
        remedies[0] += ", or any lower power that the policy chooses"
    rises_db = (
        snr_db - sinr_db
        for edge in run.started.edges
        if edge.devices in links or edge.devices[::-1] in links
        for snr_db, sinr_db in zip(edge.mean_snr_db, edge.mean_sinr_db, strict=True)
        if snr_db is not None and sinr_db is not None
    )
    if radio.contends:
        remedies.append("against collisions, set radio.access = tdma, or tune [radio.contention]")
    elif max(rises_db, default=0.0) > MIN_RISE_DB:
        remedies.append(f"against interference, {remedy_for_interference(radio)}")
    return "; ".join(remedies)
