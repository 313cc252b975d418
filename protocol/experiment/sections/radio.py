"""Sections of an experiment about the channel and the devices: radio, mobility, hardware.

Models, equations and sources are those of docs/radio.md.
"""

import json
from collections.abc import Iterator
from math import inf
from typing import Annotated, Literal, TypeAlias

from pydantic import Field

from protocol.experiment.base.condition import FILE, When
from protocol.experiment.base.custom_component import Options, OrCustom, is_custom, thaw
from protocol.experiment.base.per_device import Each, PerDevice, least
from protocol.experiment.base.section import NumberOrFile, OrAuto, OrFile, Section
from protocol.experiment.sections.contention import Contention
from protocol.experiment.sections.phy import PhySection, ofdm_code_rate
from protocol.theory.fading_distributions import Fading, FadingKind, survival_probability

Modulation = Literal["bpsk", "qpsk", "qam16", "qam64", "qam256", "shannon"]

Share: TypeAlias = Annotated[float, Field(gt=0, lt=1)]

SNR_MIN_DB, SNR_MAX_DB = -100.0, 200.0

MAX_ATTEMPTS = 64

DOPPLER_MAX_HZ = 1e12
"""Doppler shift at the speed of light and the highest carrier frequency."""

MIN_SEND_PROBABILITY = 1e-6
"""Lowest probability of transmitting; a truncation threshold with a lower one is refused."""

_PACKETS = "kind = digital or radio.analog.refresh_rounds != 0"
_PACKETS_OR_SHANNON_DOWNLINK = (
    f"{_PACKETS} or aggregation.kind = server",
    f"{_PACKETS} or unless modulation = bpsk|qpsk|qam16|qam64|qam256",
)
_TEXTBOOK = "radio.phy.kind = textbook"
_CONSTELLATION = "radio.phy.kind = textbook|ofdm"
_NOT_REAL = "unless radio.phy.kind = oqpsk|gfsk|ofdm|chirp"
_HAS_SNR = "snr != trace|none"
_NOT_SHANNON = "unless modulation = shannon"
_PRICED = "runtime.clock != wall or aggregation.kind = tree|ring|auto"


class Analog(Section):
    """The analog radio, which sends parameters uncoded, as symbol amplitudes."""

    superposition: Literal["over_the_air", "orthogonal"] = "over_the_air"
    """How analog signals share the channel. `over_the_air`: all neighbours send at once, so a receiver gets
    their sum with one noise term. `orthogonal`: they send one after another, each with its own scale and
    noise."""
    gain_threshold: Annotated[float, Field(ge=0, le=100), When("radio.fading != none")] = 0.1
    """Threshold g_th of truncated channel inversion. A sender whose power gain (mean 1) is below it stays
    silent, which counts in `packets_lost`."""
    gain_error_variance: Annotated[float, Field(ge=0, le=1)] = 0.0
    """Variance v of the relative channel-estimation error. A signal s arrives as (1 + eps) s, with a complex
    eps ~ CN(0, v) for each sender and block."""
    power_limit: Annotated[Literal["peak", "mean"], When("radio.transceiver = custom")] = "peak"
    """What `radio.tx_power_dbm` limits. `peak`: the power of each fading block. `mean`: the mean power over
    the run, so a transceiver may return shares above 1; a run warns if their mean exceeds 1."""
    payload: Literal["models", "differences"] = "models"
    """What is sent: the parameters (`models`), or their `differences` from the copy that the receiver
    holds."""
    refresh_rounds: Annotated[int, Field(ge=0), When("payload = differences")] = 10
    """Rounds between digital refreshes of the copies; 0 disables them."""


class Radio(Section):
    """The channel, the packets and medium access; see `hearsay docs radio`."""

    kind: Annotated[Literal["ideal", "digital", "analog"], When("aggregation.kind != none")] = "digital"
    """Radio model. `ideal`: no losses, no airtime and no radio energy. `digital`: modulated packets with bit
    errors. `analog`: over-the-air computation, in which amplitudes add up at the receiver."""

    tx_power_dbm: Annotated[PerDevice, Each(ge=-60, le=60)] = 10.0
    """Transmit power P in dBm."""
    bandwidth_hz: Annotated[float, Field(ge=1, le=1e12)] = 1e6
    """Bandwidth B of a link in Hz, which equals its symbol rate."""
    noise_density_dbm_hz: Annotated[float, Field(ge=-250, le=0), When("snr = geometry")] = -174.0
    """Noise power density N0 in dBm/Hz. The default is thermal noise at 290 K."""
    noise_figure_db: Annotated[float, Field(ge=0, le=50), When("snr = geometry")] = 7.0
    """Noise figure F of the receiver in dB."""
    tx_antenna_gain_dbi: Annotated[float, Field(ge=-30, le=60), When("snr = geometry")] = 0.0
    """Gain of the sender's antenna in dBi, in every direction."""
    rx_antenna_gain_dbi: Annotated[float, Field(ge=-30, le=60), When("snr = geometry")] = 0.0
    """Gain of the receiver's antenna in dBi, in every direction."""

    snr: Literal["geometry", "given", "matrix", "trace", "none"] = "geometry"
    """Source of each link's mean signal-to-noise ratio (SNR). `geometry`: positions and path loss. `given`:
    `snr_db`. `matrix`: `snr_file`. `trace`: the measured delivery ratios of `trace.links` instead, which
    include all fading. `none`: links have no SNR, and `packet_loss` or `ber` gives their errors."""
    packet_loss: Annotated[NumberOrFile[Annotated[float, Field(ge=0, lt=1)]], When("snr = none")] = 0.0
    """Probability that a packet is lost, independently on each link, in each direction and attempt. With
    `symmetric`, gossip also leaves out the packet of the other direction: 36 % at a loss of 0.2. `FILE.csv`
    gives each link its own probability, in the form of `snr_file`."""
    loss_unit: Annotated[Literal["packet", "message"], When("snr = none or channel = custom")] = "packet"
    """What a given loss hits: each `packet` on its own, or a whole `message` of any size, such as the update
    of a client."""
    ber: Annotated[float, Field(ge=0, le=0.5), When("snr = none")] = 0.0
    """Bit error rate (BER): the probability that a bit flips, independently of all others. A packet of n bits
    is then lost with the probability 1 - (1 - ber)^n."""
    snr_db: Annotated[float, Field(ge=SNR_MIN_DB, le=SNR_MAX_DB), When("snr = given")] = 20.0
    """Mean SNR (Es/N0) of every link in dB, averaged over fading."""
    snr_file: Annotated[str, When("snr = matrix")] = ""
    """File of mean SNRs (Es/N0) in dB, with a row for each sender and a column for each receiver. The path is
    relative to the experiment file."""
    path_loss: Annotated[OrCustom[Literal["log_distance", "free_space", "3gpp"]], When("snr = geometry")] = (
        "log_distance"
    )
    """Path-loss model. `log_distance`, `free_space` (Friis), or `3gpp`, which is 128.1 + 37.6 log10(d / 1 km)
    dB."""
    path_loss_exponent: Annotated[float, Field(ge=1, le=8), When("path_loss = log_distance")] = 3.0
    """Path-loss exponent n; 2 is free space."""
    reference_loss_db: Annotated[float, Field(ge=0, le=200), When("path_loss = log_distance")] = 40.0
    """Path loss at 1 m in dB. Free space at 2.4 GHz has 40.05 dB."""
    carrier_hz: Annotated[float, Field(ge=1e6, le=1e12), When("path_loss = free_space|custom")] = 2.4e9
    """Carrier frequency in Hz."""
    shadowing_std_db: Annotated[float, Field(ge=0, le=30), When("snr = geometry")] = 0.0
    """Standard deviation of log-normal shadowing in dB. Both directions of a link share it."""

    fading: Annotated[OrCustom[FadingKind], When(_HAS_SNR)] = "rayleigh"
    """Small-scale fading of each link, with a mean power gain of 1. `none` leaves only additive white
    Gaussian noise (AWGN)."""
    rician_k: Annotated[float, Field(ge=0, le=1e4), When("fading = rician")] = 6.0
    """K-factor, the power of the direct path divided by that of the scattered paths. It is linear (6 is 7.8
    dB), and 0 is Rayleigh fading."""
    nakagami_m: Annotated[float, Field(ge=0.5, le=1e3), When("fading = nakagami")] = 2.0
    """Shape parameter m. 1 is Rayleigh fading, and 0.5 the most severe."""
    coherence_packets: Annotated[
        int, Field(ge=0), When("fading != none or kind = analog", "doppler_hz != 0 or kind = analog")
    ] = 0
    """Coherence time of block fading, in packets. 0 makes a block last for whole rounds."""
    coherence_rounds: Annotated[int, Field(ge=1), When("fading != none", "doppler_hz != 0")] = 1
    """Coherence time of block fading, in rounds. It needs `coherence_packets = 0`."""
    doppler_hz: Annotated[float, Field(ge=0), When("fading != none")] = inf
    """Maximum Doppler shift f in Hz, at most 1e12. Fades t seconds apart have the correlation J0(2 pi f t).
    `inf` gives independent blocks, and 0 one fade for the whole run."""

    modulation: Annotated[
        Modulation,
        When(
            "rate = fixed or kind = analog",
            "rate = fixed or aggregation.kind = server",
            also=("shannon", "rate = adaptive"),
        ),
    ] = "qpsk"
    """The constellation, with Gray mapping. `shannon` is an ideal code, which loses a packet only in outage:
    if the capacity log2(1 + SNR) of its fade is below `spectral_efficiency`."""
    spectral_efficiency: Annotated[float, Field(ge=1e-3, le=20), When("modulation = shannon")] = 2.0
    """The fixed rate, or the lowest adaptive rate, in bit/s/Hz. Slots and budgets are planned for it."""
    rate: Annotated[
        Literal["fixed", "adaptive"],
        When(*_PACKETS_OR_SHANNON_DOWNLINK, "unless radio.phy.kind = oqpsk|gfsk|chirp"),
    ] = "fixed"
    """Rate adaptation. `fixed`: always use `modulation`. `adaptive`: for each frame, use the fastest
    modulation that meets `target_packet_loss`; with `modulation = "shannon"`, send at the capacity of the
    fade."""
    target_packet_loss: Annotated[Share, When("rate = adaptive", _NOT_SHANNON)] = 0.1
    """Maximum expected packet loss of the chosen modulation."""
    code_rate: Annotated[float, Field(gt=0, le=1), When(_PACKETS, _CONSTELLATION, _NOT_SHANNON)] = 1.0
    """Code rate R of forward error correction: information bits per coded bit."""
    coding_gain_db: Annotated[
        float, Field(ge=0, le=20), When(_PACKETS, _HAS_SNR, _TEXTBOOK, _NOT_SHANNON)
    ] = 0.0
    """Coding gain G in dB, the reduction of the required Eb/N0 at an equal bit-error rate."""
    packet_errors: Annotated[
        OrFile[Literal["formula", "sionna"]],
        When(_PACKETS, _HAS_SNR, _TEXTBOOK, also=(FILE, "radio.phy.kind != textbook")),
    ] = "formula"
    """Error model. `formula`: closed-form bit-error rates. `sionna`: packet-error tables of simulated 5G LDPC
    codes, which need the extra `phy`. `FILE.csv`: a table with the columns `snr_db` (Es/N0), `packet_loss`
    and optionally `ber`, without fading. The path is relative to the experiment file."""
    burst_packets: Annotated[float, Field(ge=0, le=1e6), When(_PACKETS, "snr != trace")] = 0.0
    """Mean length in packets of interference bursts (Gilbert-Elliott model), at least 1. 0 disables
    bursts."""
    burst_share: Annotated[Share, When("burst_packets != 0")] = 0.1
    """Fraction of the packets that are in a burst."""
    burst_ber: Annotated[float, Field(gt=0, le=0.5), When("burst_packets != 0")] = 0.5
    """Minimum bit-error probability during a burst."""
    arq: Annotated[Literal["none", "selective_repeat"], When(_PACKETS)] = "none"
    """Automatic repeat request: `selective_repeat` retransmits packets that fail their CRC, and `none` does
    not."""
    max_attempts: Annotated[int, Field(ge=1, le=MAX_ATTEMPTS), When("arq = selective_repeat")] = 4
    """Maximum number of transmissions of a packet."""
    bad_packets: Annotated[Literal["erase", "accept"], When(_PACKETS, "snr != trace")] = "erase"
    """Whether to `erase` or `accept` a packet that has bit errors after its last attempt."""
    max_abs_value: Annotated[float, Field(gt=0, allow_inf_nan=False), When("bad_packets = accept")] = 1e3
    """Values with a larger magnitude, and non-finite values, are still erased."""
    symmetric: Annotated[bool, When("kind = digital", "aggregation.kind != server")] = True
    """Whether a packet is used only if it arrived in both directions of its link. This symmetric mixing
    preserves the mean of the parameters."""

    access: Literal["tdma", "parallel", "aloha", "csma"] = "tdma"
    """Medium access (MAC). `tdma`: time slots from a graph colouring. `parallel`: orthogonal links that
    transmit simultaneously. `aloha`, `csma`: slotted ALOHA and CSMA/CA, in which packets can collide."""
    sensing: Annotated[Literal["graph", "power"], When("access = csma|aloha", _HAS_SNR)] = "power"
    """Which devices sense and disturb each other in random access. `power`: all, by their received power,
    with capture. `graph`: only neighbours, and any overlap destroys a packet. It is the default where `power`
    is ruled out, as by the number of devices."""
    grid: Annotated[
        Literal["continuous", "fitted"],
        When(
            "access = tdma",
            "aggregation.staleness_rounds = 0",
            "aggregation.overlap_steps = 0",
            "training.local_steps != adaptive or training.local_epochs != 0",
            "device.frequency = fixed",
            "device.compute = modelled",
            also=("continuous", "aggregation.overlap_steps != 0"),
        ),
    ] = "fitted"
    """Timing of superframes. `fitted`: they leave room for computing. `continuous`: they follow each other
    without gaps, so a device waits for the next one after computing."""
    duty_cycle: Annotated[float, Field(ge=1e-6, le=1)] = 1.0
    """Maximum fraction of time that a device transmits. It must be 1 with `access = "parallel"`."""
    shared_bandwidth: Annotated[bool, When("access = parallel")] = False
    """Whether simultaneous digital transmissions divide `bandwidth_hz`. Otherwise each link has all of it."""
    interference: Annotated[
        Literal["avoid", "add", "none"],
        When("snr = geometry", "access = tdma or shared_bandwidth != false", "aggregation.kind != server"),
    ] = "avoid"
    """Interference between devices that share a slot or a part of the band. `avoid`: they share only if no
    link loses more than `interference_margin_db`. `add`: the graph alone decides who shares, and interference
    adds to the noise. `none`: it is ignored."""
    interference_margin_db: Annotated[float, Field(ge=0, le=100), When("interference = avoid")] = 1.0
    """Maximum reduction of a mean SNR by interference, in dB. With 0, nothing is shared."""
    cast: Annotated[Literal["broadcast", "unicast"], When(_PACKETS)] = "broadcast"
    """Addressing of transmissions. `broadcast`: one transmission for all neighbours, at the rate of the worst
    link. `unicast`: one transmission for each neighbour."""
    side_information: Annotated[Literal["sent", "free"], When(_NOT_REAL, "access = tdma|parallel")] = "sent"
    """Cost of headers, acknowledgements, and the norms and running statistics of analog frames. `sent`: they
    take airtime and energy. `free`: they take neither, as most papers assume."""
    phy: Annotated[PhySection, When("radio.phy.kind != textbook")] = PhySection()
    channel: Annotated[OrCustom[Literal["built_in"]], When("kind = digital")] = "built_in"
    """The digital channel. A custom one turns a `hearsay.ChannelState`, which has the gains and the senders
    of a round, into the `hearsay.LinkQuality` of each link: its SINR, bit error rate or loss."""
    transceiver: Annotated[OrCustom[Literal["inversion"]], When("kind = analog")] = "inversion"
    """Power control and receiver of the analog radio. `inversion` is truncated channel inversion with one
    antenna."""
    analog: Annotated[Analog, When("radio.kind = analog")] = Analog()
    contention: Annotated[Contention, When("radio.access = csma|aloha")] = Contention()
    options: Options = ()
    """Options of a custom path loss, fading, channel or transceiver; a file has them beside its name."""

    @property
    def has_snr(self) -> bool:
        """Whether errors follow from an SNR, and not from a trace or a given rate."""
        return self.snr not in ("trace", "none")

    @property
    def error_file(self) -> str:
        """The file of `packet_errors`; empty if it names none."""
        return "" if self.packet_errors in ("formula", "sionna") else self.packet_errors

    @property
    def has_custom_channel(self) -> bool:
        """Whether a user's function gives the quality of the digital links."""
        return self.kind == "digital" and is_custom(self.channel)

    @property
    def loss_file(self) -> str:
        """The file of `packet_loss`; empty if it names none."""
        return self.packet_loss if isinstance(self.packet_loss, str) and self.snr == "none" else ""

    @property
    def fade(self) -> Fading:
        """Small-scale fading with its shape parameter."""
        if not self.has_snr:
            return Fading("none", 0.0, "")
        shapes = {"rician": self.rician_k, "nakagami": self.nakagami_m}
        options = json.dumps(thaw(self.options)) if is_custom(self.fading) else ""
        return Fading(self.fading, shapes.get(self.fading, 0.0), options)

    @property
    def refresh(self) -> "Radio | None":
        """Digital radio that refreshes the copies of an analog radio; None without refreshes.

        Its settings are the same, but its losses are always symmetric: both ends must know each other's copy.
        """
        if self.kind != "analog" or self.analog.payload == "models" or not self.analog.refresh_rounds:
            return None
        return self.model_copy(update={"kind": "digital", "symmetric": True})

    @property
    def is_real(self) -> bool:
        """Whether packets have the format and the errors of a real radio."""
        return self.kind == "digital" and self.phy.kind != "textbook"

    @property
    def has_constellation(self) -> bool:
        """Whether `modulation`, `rate` and `code_rate` apply."""
        return not self.is_real or self.phy.kind == "ofdm"

    @property
    def has_capacity_rate(self) -> bool:
        """Whether digital frames have the rate of their fade's capacity, also beside an analog uplink."""
        return self.modulation == "shannon" and self.rate == "adaptive"

    @property
    def follows_capacity(self) -> bool:
        """Whether the radio is digital, and sends its packets at the capacity of their fade."""
        return self.has_capacity_rate and self.kind == "digital"

    @property
    def has_idealised_rate(self) -> bool:
        """Whether frames take only the time of their capacity; the lowest rate is a threshold of outage."""
        return self.follows_capacity and self.has_free_side_information

    @property
    def attempts(self) -> int:
        """Maximum number of transmissions of a packet."""
        retransmits = self.kind == "digital" and self.arq == "selective_repeat"
        return self.max_attempts if retransmits else 1

    @property
    def contends(self) -> bool:
        """Whether devices contend for the channel."""
        return self.kind != "ideal" and self.access in ("aloha", "csma")

    @property
    def has_free_side_information(self) -> bool:
        """Whether headers, acknowledgements and norms take no airtime."""
        return self.side_information == "free" and not (self.is_real or self.contends)

    @property
    def senses_power(self) -> bool:
        """Whether contending devices sense and disturb each other by received power."""
        return self.contends and self.sensing == "power" and self.has_snr

    @property
    def assesses_channel(self) -> bool:
        """Whether devices follow the CSMA-CA of IEEE 802.15.4."""
        return self.senses_power and self.access == "csma" and self.phy.kind == "oqpsk"

    @property
    def acknowledged(self) -> bool:
        """Whether receivers acknowledge frames with a bitmap of the packets that arrived."""
        return self.kind == "digital" and (self.symmetric or self.attempts > 1)

    def _conflicts(self) -> Iterator[str]:
        if self.snr == "matrix" and not self.snr_file:
            yield "radio.snr = matrix: needs radio.snr_file"
        has_clarke_fades = 0 < self.doppler_hz < inf and self.fade.kind != "none"
        if has_clarke_fades and self.has_idealised_rate:
            yield (
                f"radio.doppler_hz = {self.doppler_hz:g}: needs rounds of a known length, which the "
                'Shannon rate of radio.profile = "paper" leaves open; use radio.coherence_rounds instead'
            )
        if self.packet_loss and self.ber:
            yield "radio.packet_loss, radio.ber: each decides the loss of packets; keep one of them"
        elif self.packet_loss and self.bad_packets == "accept":
            yield (
                "radio.bad_packets = accept: radio.packet_loss does not say how many bits of a packet are "
                "wrong; set radio.ber instead"
            )
        if self.ber and self.loss_unit == "message":
            yield "radio.loss_unit = message: radio.ber hits single bits; set radio.packet_loss instead"
        if self.burst_packets and (self.loss_file or self.loss_unit == "message"):
            other = "a file in radio.packet_loss" if self.loss_file else "radio.loss_unit = message"
            yield f"radio.burst_packets: is not implemented with {other}; keep one of them"
        if 0 < self.burst_packets < 1:
            yield (f"radio.burst_packets = {self.burst_packets:g}: must be 0 (no bursts) or at least 1")
        elif self.burst_packets and self.burst_share > self.burst_packets / (self.burst_packets + 1):
            yield (
                f"radio.burst_share = {self.burst_share:g}: must be at most "
                f"{self.burst_packets / (self.burst_packets + 1):.3g} with bursts of {self.burst_packets:g} "
                f"packets, since at least one packet lies between two bursts"
            )
        if self.packet_errors == "sionna" and self.code_rate == 1:
            yield "radio.packet_errors = sionna: needs a code; set radio.code_rate below 1"
        if self.is_real and self.has_constellation and self.modulation != "shannon":
            phy = f"radio.phy.kind = {self.phy.kind}"
            if ofdm_code_rate(self.code_rate) is None:
                yield f"radio.code_rate = {self.code_rate:g}: with {phy} it must be 0.5, 0.667 or 0.75"
            if self.rate == "fixed" and self.modulation == "qam256":
                yield f"radio.modulation = qam256: with {phy} the fastest one is qam64"
        threshold = self.analog.gain_threshold
        # Settings call no code of users. A network in which own fading silences every link is refused later.
        known = self.kind == "analog" and not is_custom(self.fading)
        if known and survival_probability(self.fade, threshold) < MIN_SEND_PROBABILITY:
            yield (
                f"radio.analog.gain_threshold = {threshold:g}: silences every link: with "
                f"radio.fading = {self.fading} the power gain (mean 1) exceeds it with a probability below "
                f"{MIN_SEND_PROBABILITY:g}; lower it"
            )
        if DOPPLER_MAX_HZ < self.doppler_hz < inf:
            yield (
                f"radio.doppler_hz = {self.doppler_hz:g}: must be at most {DOPPLER_MAX_HZ:g} Hz, or inf for "
                f"independent fades"
            )


class Mobility(Section):
    """Movement of the devices, which changes SNRs, and with `graph.kind = "in_range"` the links."""

    kind: Annotated[
        OrCustom[Literal["none", "random_waypoint", "trace"]],
        When("radio.kind != ideal or graph.kind = in_range|custom", also=("trace", "graph.kind = geometric")),
    ] = "none"
    """Mobility model. `none`: devices are static. `random_waypoint`: they move between random points of the
    area. `trace`: they follow `trace.positions`. A custom function gives the positions of each round.
    Movement needs `radio.snr = "geometry"`, or links that depend on the positions."""
    speed_m_s: OrAuto[Annotated[float, Field(ge=0, le=1000)]] = "auto"
    """Speed of all devices in m/s, which may be 0. With `auto`, each walk to a waypoint has a random speed
    between the next two settings."""
    speed_min_m_s: Annotated[float, Field(gt=0, le=1000), When("speed_m_s = auto")] = 0.5
    """Minimum speed in m/s."""
    speed_max_m_s: Annotated[float, Field(gt=0, le=1000), When("speed_m_s = auto")] = 2.0
    """Maximum speed in m/s."""
    pause_s: Annotated[float, Field(ge=0, le=1e6)] = 0.0
    """Pause at each waypoint in seconds."""
    round_s: Annotated[float, Field(gt=0, le=1e6)] = 1.0
    """Seconds of movement between two rounds, independent of the simulated clock."""
    options: Options = ()
    """Options of a custom mobility model; a file has them beside `kind`."""

    @property
    def speeds_m_s(self) -> tuple[float, float]:
        """The lowest and the highest speed."""
        return (self.speed_min_m_s, self.speed_max_m_s) if self.speed_m_s == "auto" else (self.speed_m_s,) * 2

    def _conflicts(self) -> Iterator[str]:
        if self.speed_min_m_s > self.speed_max_m_s:
            yield (
                f"mobility.speed_min_m_s = {self.speed_min_m_s:g}: must be at most "
                f"mobility.speed_max_m_s = {self.speed_max_m_s:g}"
            )


class Device(Section):
    """The time and energy model of a device. The defaults describe a small single-board computer."""

    cpu_hz: Annotated[PerDevice, Each(ge=1, le=1e12)] = 1e9
    """Clock frequency f of the processor in Hz."""
    frequency: Annotated[Literal["fixed", "deadline"], When("runtime.clock != wall")] = "fixed"
    """Frequency scaling. `fixed`: always `cpu_hz`. `deadline`: f = tau c b / T, the lowest frequency at which
    tau local steps of b samples with c cycles each fit into the T seconds of a time budget. This multiplies
    the computing energy by (f / `cpu_hz`)^2, and needs `compute = "modelled"`."""
    cpu_min_hz: Annotated[float, Field(ge=1, le=1e12), When("frequency = deadline")] = 1e8
    """Minimum clock frequency in Hz, at most the smallest `cpu_hz`."""
    cycles_per_sample: Annotated[
        PerDevice | Literal["auto"],
        Each(ge=0, le=1e15, word="auto"),
        When("compute = modelled or aggregation.kind = auto"),
    ] = "auto"
    """Processor cycles per sample and local step. `auto` derives them from the floating-point operations that
    PyTorch counts; where it counts none, a sample takes 6 operations per trained parameter."""
    flops_per_cycle: Annotated[float, Field(ge=1e-3, le=1e9), When("cycles_per_sample = auto")] = 1.0
    """Floating-point operations per processor cycle."""
    switched_capacitance: Annotated[PerDevice, Each(ge=0, le=1e-15), When("runtime.clock != wall")] = 1e-28
    """Effective switched capacitance kappa: a cycle at the frequency f costs kappa f^2 joules."""
    compute: Annotated[Literal["modelled", "measured", "wall"], When("runtime.clock != wall")] = "modelled"
    """Source of the computing time. `modelled`: cycles divided by frequency. `measured`: processor time on
    this host, which needs one PyTorch thread and differs between runs. `wall`: the wall-clock time between
    exchanges, with any waiting for a GPU or a disk; it needs the paced clock."""
    tx_circuit_power_w: Annotated[
        OrAuto[Annotated[float, Field(ge=0, le=1000)]], When("radio.kind != ideal", _PRICED)
    ] = "auto"
    """Circuit power P_c in watts while transmitting, in addition to the amplifier and `idle_power_w`. `auto`
    is `rx_power_w`. An analog sender draws it for its whole turn, also in blocks in which it is silent."""
    amplifier_efficiency: Annotated[float, Field(ge=0.001, le=1), When("radio.kind = digital", _PRICED)] = 1.0
    """Efficiency eta of the amplifier, the radiated power divided by the power drawn."""
    rx_power_w: Annotated[float, Field(ge=0, le=1000), When("radio.kind != ideal", _PRICED)] = 0.05
    """Power P_rx in watts while receiving, in addition to `idle_power_w`."""
    idle_power_w: Annotated[
        float, Field(ge=0, le=1000), When("runtime.clock != wall or aggregation.kind = auto")
    ] = 0.01
    """Base power P_idle in watts, which is drawn all the time. Computing, transmitting and receiving add to
    it."""
    sleep_power_w: Annotated[
        float, Field(ge=0, le=1000), When("graph.sleep_share != 0", "runtime.clock != wall")
    ] = 0.0
    """Power in watts that replaces `idle_power_w` while a device sleeps."""

    def _conflicts(self) -> Iterator[str]:
        if self.frequency == "deadline" and self.cpu_min_hz > least(self.cpu_hz):
            yield (
                f"device.cpu_min_hz = {self.cpu_min_hz:g}: must be at most {least(self.cpu_hz):g} Hz, the "
                f"lowest device.cpu_hz"
            )
