"""Section `radio.phy` of an experiment: the packets of a real radio. docs/radio.md has the equations."""

from typing import Annotated, Literal

from pydantic import Field

from protocol.experiment.base.condition import When
from protocol.experiment.base.section import Section

OFDM_CODE_RATES = (1 / 2, 2 / 3, 3 / 4)
CODE_RATE_TOLERANCE = 0.005
"""A file may write 2/3 as 0.67."""


class PhySection(Section):
    """The physical layer of a real radio, which `radio.profile` sets; see `hearsay docs radio`."""

    kind: Annotated[
        Literal["textbook", "oqpsk", "gfsk", "ofdm", "chirp"],
        When("radio.kind = digital or radio.analog.refresh_rounds != 0"),
    ] = "textbook"
    """Physical layer, which determines the bit rate and the error curve. `textbook`: `radio.modulation`
    without preambles and gaps. `oqpsk`: IEEE 802.15.4. `gfsk`: Bluetooth LE. `ofdm`: IEEE 802.11a. `chirp`:
    LoRa."""
    decoder: Annotated[Literal["auto", "hard", "soft"], When("kind = ofdm")] = "auto"
    """Decisions of the Viterbi decoder. `hard` is the NIST model of ns-3. `soft` needs about 3 dB less, as do
    the default tables of ns-3. `auto` is `soft` with `radio.sensing = "power"`, and otherwise `hard`."""
    preamble_symbols: Annotated[float, Field(ge=0, le=1e5)] = 0.0
    """Number P of symbols before each packet, for synchronisation and the length field."""
    header_bytes: Annotated[int, Field(ge=0, le=1000)] = 0
    """Bytes H that the radio adds per packet, for addresses and its checksum."""
    max_payload_bytes: Annotated[int, Field(ge=1, le=65_536)] = 65_536
    """Maximum payload L of a packet in bytes. A larger one is fragmented into several packets."""
    gap_s: Annotated[float, Field(ge=0, le=10)] = 0.0
    """Pause after each packet in seconds, during which both radios stay on."""
    spreading_factor: Annotated[int, Field(ge=7, le=12), When("kind = chirp")] = 7
    """Spreading factor SF, the bits per symbol. A symbol lasts 2^SF / `radio.bandwidth_hz` seconds."""


def ofdm_code_rate(code_rate: float) -> float | None:
    """Return the rate of the convolutional code that a setting means; None if there is no such code."""
    return next((rate for rate in OFDM_CODE_RATES if abs(rate - code_rate) < CODE_RATE_TOLERANCE), None)
