"""Settings of random access; docs/radio.md has the model."""

from typing import Annotated, TypeAlias

from pydantic import Field

from protocol.experiment.base.condition import When
from protocol.experiment.base.section import OrAuto, Section

Window: TypeAlias = Annotated[int, Field(ge=1, le=1_000_000)]
Seconds: TypeAlias = Annotated[float, Field(ge=0, le=1000)]
Threshold: TypeAlias = OrAuto[Annotated[float, Field(ge=-40, le=100)]]

_ASSESSES = When("radio.sensing = power", "radio.access = csma", "radio.phy.kind = oqpsk")


class Contention(Section):
    """Random access. The defaults are those of IEEE 802.11a."""

    send_probability: Annotated[
        OrAuto[Annotated[float, Field(ge=1e-6, le=1)]], When("radio.access = aloha")
    ] = "auto"
    """Probability p that a device with packets sends in a slot. `auto` is 1 / (1 + d), where d is the largest
    degree among its receivers."""
    slot_s: Annotated[float, Field(ge=1e-9, le=1000), When("radio.access = csma")] = 9e-6
    """Seconds of a backoff slot, and of sensing a transmission."""
    idle_s: Annotated[Seconds, When("radio.access = csma")] = 34e-6
    """Seconds of silence after which the backoff continues (DIFS)."""
    window_min: Annotated[Window, When("radio.access = csma")] = 16
    """Initial contention window. A backoff has between 0 and `window_min` - 1 slots."""
    window_max: Annotated[
        Window,
        When(
            "radio.access = csma",
            "radio.cast = unicast or aggregation.kind = server",
            "unless radio.sensing = power or unless radio.phy.kind = oqpsk"
            " or unless radio.snr = geometry|given|matrix",
        ),
    ] = 1024
    """Each collision doubles the contention window up to this size. A larger `window_min` is kept."""
    ack_s: Annotated[Seconds, When("radio.cast = unicast or aggregation.kind = server")] = 60e-6
    """Seconds that a receiver needs to acknowledge a packet, including the turnaround."""
    max_repeats: Annotated[
        int, Field(ge=0, le=1000), When("radio.cast = unicast or aggregation.kind = server")
    ] = 7
    """Number of retries after collisions before a packet is lost."""
    busy_window_max: Annotated[Window, _ASSESSES] = 32
    """In IEEE 802.15.4, each busy channel doubles the contention window up to this size, 2^macMaxBE."""
    max_backoffs: Annotated[int, Field(ge=0, le=1000), _ASSESSES] = 4
    """Further backoffs on a busy channel before IEEE 802.15.4 drops the packet."""
    sensing_snr_db: Annotated[Threshold, When("radio.sensing = power", "radio.access = csma")] = "auto"
    """Carrier-sense threshold: the total received power, in dB above the noise, from which the channel is
    busy. It is also busy while a packet is received. `auto` follows the radio; see
    `hearsay docs rules/radio`."""
    detection_snr_db: Annotated[Threshold, When("radio.sensing = power")] = "auto"
    """Lowest SNR in dB at which a receiver detects a packet. `auto` follows the radio."""
    capture_db: Annotated[Threshold, When("radio.sensing = power")] = "auto"
    """Capture threshold: the lowest SINR in dB at which a receiver synchronises to the start of a packet.
    `auto` follows the radio."""
