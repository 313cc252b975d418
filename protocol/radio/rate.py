"""Rate adaptation: the modulation of a frame at a given SNR, and the slowest modulation that a link needs.

Legend: snr instantaneous Es/N0 (energy per symbol over noise density, linear).
"""
# See docs/decisions/radio.md#slots

import numpy as np
import numpy.typing as npt

from protocol.arrays import Floats, Ints
from protocol.experiment.sections.radio import Modulation, Radio
from protocol.radio.link_budget import packet_loss_probability
from protocol.radio.modulation import ROBUST, permitted
from protocol.radio.packet_errors import PacketErrorTable
from protocol.theory.fading_distributions import equally_likely_gains


def packet_losses(
    radio: Radio, snr: Floats, packet_bits: int, tables: tuple[PacketErrorTable, ...] = ()
) -> Floats:
    """Return the packet loss of all permitted modulations, slowest first.

    Shape (num_modulations, *snr.shape).
    """
    by_modulation = {table.modulation: table for table in tables}
    return np.stack(
        [
            packet_loss_probability(radio, modulation, snr, packet_bits, by_modulation.get(modulation))
            for modulation in permitted(radio)
        ]
    )


def choose_modulations(radio: Radio, losses: Floats, *, slowest: Modulation = ROBUST) -> Ints:
    """Return the fastest modulation that meets `target_packet_loss`, or the slowest one if none does.

    losses: of every permitted modulation, shape (num_modulations, ...). Returns indices of permitted
    modulations.
    """
    meets = losses <= radio.target_packet_loss
    places = np.where(meets.any(axis=0), len(losses) - 1 - np.argmax(meets[::-1], axis=0), 0)
    return np.maximum(places, permitted(radio).index(permitted(radio, slowest)[0]))


def adapt_rate(
    radio: Radio, snr: Floats, packet_bits: int, tables: tuple[PacketErrorTable, ...], *, slowest: Modulation
) -> tuple[Ints, Floats]:
    """Return the index of the modulation that is chosen at each SNR, and its packet loss."""
    losses = packet_losses(radio, snr, packet_bits, tables)
    places = choose_modulations(radio, losses, slowest=slowest)
    return places, np.take_along_axis(losses, places[None], axis=0)[0]


def slowest_modulations(
    radio: Radio, mean_snrs_db: Floats, packet_bits: int, tables: tuple[PacketErrorTable, ...] = ()
) -> npt.NDArray[np.str_]:
    """Return the slowest modulation that each link chooses, except in its deepest fades.

    The deepest fades are the share `target_packet_loss` of all fades. A rate for them would make every slot
    longer. Without it the additional loss is at most the target. mean_snrs_db: Es/N0 over fading [dB], any
    shape.
    """
    gains = equally_likely_gains(radio.fade)
    outage_gain = gains[int(radio.target_packet_loss * len(gains))]
    losses = packet_losses(radio, 10 ** (mean_snrs_db / 10) * outage_gain, packet_bits, tables)
    return np.array(permitted(radio), np.str_)[choose_modulations(radio, losses)]
