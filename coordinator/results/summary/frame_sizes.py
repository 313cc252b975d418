"""Warnings that follow from the sizes of the frames that a run has really sent."""

from collections.abc import Iterator

from coordinator.results.history.history import History
from protocol.components.loader import short
from protocol.experiment.experiment import Experiment
from protocol.wire.codecs.rotated import BLOCK_VALUES
from protocol.wire.sent_sizes import SentSizes

MAX_OVERHEAD = 0.05
"""Bits beyond this share of those that a paper would count cause a warning."""


def frame_size_warnings(run: History, experiment: Experiment) -> Iterator[str]:
    """Warn if frames cost more than a paper would count, although side information is free."""
    if experiment.runtime.clock == "wall" or not experiment.radio.has_free_side_information:
        return
    sizes = [device.sent_sizes for device in run.devices]
    # Papers often count only uplinks, whose overhead a large downlink would hide.
    sent = SentSizes.sum(sizes[experiment.aggregation.num_servers :])
    if not sent.frames:
        sent = SentSizes.sum(sizes)
    if sent.frames:
        yield from _overhead(experiment, sent)
        yield from _coding_cost(run, experiment)


def _overhead(experiment: Experiment, sent: SentSizes) -> Iterator[str]:
    ratio = sent.bits / sent.content_bits
    if ratio <= 1 + MAX_OVERHEAD:
        return
    remedies = []
    if sent.packets > sent.frames:
        remedies.append(f"raise codec.packet_bytes (now {experiment.codec.packet_bytes})")
    if experiment.codec.kind == "rotated":
        remedies.append(f"use a larger model or more codec.bits, since blocks have {BLOCK_VALUES} values")
    remedies.append(f"divide their airtime and transmit energy by {ratio:.3f}")
    has_uplinks = experiment.aggregation.num_servers and experiment.radio.kind == "digital"
    yield (
        f"checksums, scales and padding add {ratio - 1:.0%} to the bits that a paper would count for the "
        f"{'uplinks' if has_uplinks else 'digital frames'}; {', or '.join(remedies)}"
    )


def _coding_cost(run: History, experiment: Experiment) -> Iterator[str]:
    """Warn of the energy of compression in a run whose training is free."""
    coding_j = sum(device.compute_j for device in run.devices)
    tx_j = sum(link.tx_j for link in run.links.values())
    is_only_coding = experiment.codec.compresses and experiment.device.cycles_per_sample == 0
    if is_only_coding and coding_j > MAX_OVERHEAD * tx_j > 0:
        yield (
            f"codec.kind = {short(experiment.codec.kind)}: computing it adds {coding_j / tx_j:.0%} to the "
            "transmit energy; to leave that out, as most papers do, set device.switched_capacitance = 0 "
            "and device.cpu_hz = 1e12"
        )
