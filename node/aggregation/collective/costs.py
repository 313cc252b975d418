"""The radio costs of collective calls. The transfers of a call take turns on the channel."""

import numpy as np

from node.radio.radio import DeviceRadio
from protocol.host.notes import warn
from protocol.link.channel import TransmissionKey, apply_channel, replay_channel
from protocol.radio.shannon import airtime_share
from protocol.wire.codecs.codec import Layout
from protocol.wire.notice import Position

NUMBER_BITS = 64 + 16
"""A sum and its number of devices; like all side information, they arrive without errors."""
MAX_TRANSMISSIONS = 1000
_FIRST_DRAW = 2**16
"""No exchange of a round has such a part, so these bit errors are independent of theirs."""


def charge_number(radio: DeviceRadio, neighbours: tuple[int, ...]) -> float:
    """Charge a number in each direction of some links; return the time of one transfer [s]."""
    if radio.config.kind == "ideal":
        return 0.0
    airtime_s = radio.links.grid.access.side_airtime_s(NUMBER_BITS)
    for neighbour in neighbours:
        radio.counters.add_link(neighbour)  # or the report would lack the link
        radio.meter.ledger.transmit((neighbour,), airtime_s)
        radio.meter.ledger.receive(neighbour, airtime_s)
    return airtime_s / radio.config.duty_cycle


def charge_model(
    radio: DeviceRadio, layout: Layout, position: Position, link: tuple[int, int], *, sends: bool
) -> float:
    """Charge one end for a model from link[0] to link[1], with selective-repeat ARQ; return its time [s].

    The channel is a function of the seed, so both ends find the same losses without exchanging the ACKs.
    """
    (sender, receiver), neighbour, access = link, link[sends], radio.links.grid.access
    counters, missing, modulation = (
        radio.counters.links[neighbour],
        np.arange(layout.num_packets),
        access.modulations[0],
    )
    counters.packets_sent += sends * len(missing)
    if radio.config.kind == "ideal":
        counters.attempts += not sends
        radio.meter.ledger.tx_bits += sends * layout.num_bits
        return 0.0
    channel, data_s, acks_s = radio.link_channels[neighbour], 0.0, 0.0
    delivery = radio.deliveries_there[neighbour] if sends else channel.delivery
    mean_snr = 10 ** (channel.mean_snr_db(position.round, sender) / 10)
    for attempt in range(MAX_TRANSMISSIONS):
        # Each attempt has a new fade, or a deep one would never end.
        fade, packets = position.round + attempt * radio.config.coherence_rounds, layout.subset(missing)
        key = TransmissionKey(fade, sender, 0, 0, modulation=modulation)
        snr, table = mean_snr * channel.gains(key, packets), radio.tables.get(modulation)
        key = key._replace(part=_FIRST_DRAW + position.call, attempt=attempt)
        if delivery and radio.config.loss_file:
            ratio = delivery.ratio(position.round)
            reception = replay_channel(packets, radio.config, ratio, key, seed=radio.seed, receiver=receiver)
        else:
            reception = apply_channel(
                packets, radio.config, snr, key, seed=radio.seed, receiver=receiver, table=table
            )
        if radio.config.has_idealised_rate:
            # The lowest rate of the idealised radio is only a threshold of outage, and far too slow.
            data_s += float(access.each_airtime_s(packets, modulation) @ airtime_share(radio.config, snr))
        else:
            side_bits = layout.num_packets * bool(attempt)
            data_s += access.frame_airtime_s(packets, modulation, side_bits=side_bits)
        acks_s += access.side_airtime_s(layout.num_packets)
        if sends:
            radio.meter.ledger.tx_bits += packets.num_bits
            counters.packets_resent += len(missing) * bool(attempt)
        else:
            counters.attempts += 1
            counters.packets_corrupted += reception.num_corrupted
            counters.bit_errors += reception.bit_errors
        if not len(missing := missing[~reception.intact]):
            break
    else:
        warn(
            f"the link {min(link)}-{max(link)} still lost packets of an exact average after "
            f"{MAX_TRANSMISSIONS} attempts; they were delivered anyway, so the result is better than "
            "this radio allows; raise its SNR"
        )
    radio.meter.ledger.transmit((neighbour,), data_s if sends else acks_s)
    radio.meter.ledger.receive(neighbour, acks_s if sends else data_s)
    return (data_s + acks_s) / radio.config.duty_cycle
