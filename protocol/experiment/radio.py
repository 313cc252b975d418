"""Sections of an experiment about the channel and the devices: radio, mobility, hardware.

Models, equations and sources are those of docs/radio.md.
"""

import json
from collections.abc import Iterator
from math import inf
from typing import Annotated, Literal, TypeAlias

from pydantic import Field

from protocol.experiment.contention import Contention
from protocol.experiment.own_part import BUILT_IN, BY_COLON, Options, OwnPart, is_own, thaw
from protocol.experiment.per_device import Each, PerDevice, least
from protocol.experiment.phy import PhySection, ofdm_code_rate
from protocol.experiment.section import Section
from protocol.theory.fading_distributions import Fading, FadingKind, survival_probability

Modulation = Literal["bpsk", "qpsk", "qam16", "qam64", "qam256"]

Share: TypeAlias = Annotated[float, Field(gt=0, lt=1)]

SNR_MIN_DB, SNR_MAX_DB = -100.0, 200.0

MAX_ATTEMPTS = 64

DOPPLER_MAX_HZ = 1e12
"""Doppler shift at the speed of light and the highest carrier frequency."""

MIN_SEND_PROBABILITY = 1e-6
"""Lowest probability of transmitting; a truncation threshold with a lower one is refused."""


class Analog(Section):
    """Settings of the analog radio: parameters are sent uncoded, as symbol amplitudes."""

    superposition: Literal["over_the_air", "orthogonal"] = "over_the_air"
    """All neighbours send at once, so a receiver gets one sum with one noise; or one neighbour after the
    other."""
    gain_threshold: Annotated[float, Field(ge=0, le=100)] = 0.1
    """Power gain of the fade (mean 1) below which a sender is silent instead of inverting the channel."""
    gain_error_variance: Annotated[float, Field(ge=0, le=1)] = 0.0
    """Variance of the sender's complex relative channel-estimation error."""
    payload: Literal["models", "differences"] = "models"
    """Send the parameters, or their difference from the copy that the receiver holds."""
    refresh_rounds: Annotated[int, Field(ge=0)] = 10
    """With `differences`: rounds between two digital refreshes of the copies; 0: never."""


class Radio(Section):
    """Channel, modulation, retransmissions and medium access of the links."""

    kind: Literal["ideal", "digital", "analog"] = "digital"
    """`ideal`: nothing is lost. `digital`: modulated packets with bit errors. `analog`: symbol amplitudes
    that add up at the receiver."""

    tx_power_dbm: Annotated[PerDevice, Each(ge=-60, le=60)] = 10.0
    """Transmit power of each device."""
    bandwidth_hz: Annotated[float, Field(ge=1, le=1e12)] = 1e6
    """Bandwidth of a link, equal to its symbol rate."""
    noise_density_dbm_hz: Annotated[float, Field(ge=-250, le=0)] = -174.0
    """Thermal noise power density (-174 dBm/Hz at 290 K)."""
    noise_figure_db: Annotated[float, Field(ge=0, le=50)] = 7.0
    """Noise figure of the receiver."""
    tx_antenna_gain_dbi: Annotated[float, Field(ge=-30, le=60)] = 0.0
    """Gain of the sender's antenna over an isotropic antenna."""
    rx_antenna_gain_dbi: Annotated[float, Field(ge=-30, le=60)] = 0.0
    """Gain of the receiver's antenna over an isotropic antenna."""

    snr: Literal["geometry", "given", "matrix", "trace"] = "geometry"
    """Source of a link's mean SNR: positions and path loss, `snr_db` for all links, or `snr_file`.
    `trace`: packets arrive as often as in `trace.links`, which includes all fading."""
    snr_db: Annotated[float, Field(ge=SNR_MIN_DB, le=SNR_MAX_DB)] = 20.0
    """With `snr = "given"`: Es/N0 of every link, averaged over fading."""
    snr_file: str = ""
    """With `snr = "matrix"`: text file with one row per sender, the mean Es/N0 in dB at each receiver."""
    path_loss: Annotated[
        Annotated[Literal["log_distance", "free_space", "3gpp"], BUILT_IN] | OwnPart, BY_COLON
    ] = "log_distance"
    """Path-loss model: log-distance, Friis' free space, 3GPP's 128.1 + 37.6 log10(d / 1 km) dB, or a
    function of your own."""
    path_loss_exponent: Annotated[float, Field(ge=1, le=8)] = 3.0
    """Exponent of the log-distance model."""
    reference_loss_db: Annotated[float, Field(ge=0, le=200)] = 40.0
    """Path loss of the log-distance model at 1 m (40 dB is free space at 2.4 GHz)."""
    carrier_hz: Annotated[float, Field(ge=1e6, le=1e12)] = 2.4e9
    """Carrier frequency of the free-space model, and of a function of your own."""
    shadowing_std_db: Annotated[float, Field(ge=0, le=30)] = 0.0
    """Standard deviation of log-normal shadowing, which is the same in both directions of a link."""

    fading: Annotated[Annotated[FadingKind, BUILT_IN] | OwnPart, BY_COLON] = "rayleigh"
    """Small-scale fading of each link, with mean power 1; or a function of your own."""
    rician_k: Annotated[float, Field(ge=0, le=1e4)] = 6.0
    """With `rician`: K factor, the power of the direct path over that of the scattered paths, linear (6 is
    7.8 dB)."""
    nakagami_m: Annotated[float, Field(ge=0.5, le=1e3)] = 2.0
    """With `nakagami`: shape m; 1 is Rayleigh fading, 0.5 the most severe fading."""
    coherence_packets: Annotated[int, Field(ge=0)] = 0
    """Coherence time in packets; 0: a fade lasts for whole rounds."""
    coherence_rounds: Annotated[int, Field(ge=1)] = 1
    """With `coherence_packets = 0`: coherence time in rounds."""
    doppler_hz: Annotated[float, Field(ge=0)] = inf
    """Doppler shift f; fades t seconds apart have correlation J0(2 pi f t). inf: independent fades; 0: one
    fade for the whole run."""

    modulation: Modulation = "qpsk"
    """Gray-mapped constellation."""
    rate: Literal["fixed", "adaptive"] = "fixed"
    """Always use `modulation`, or for each frame the fastest modulation that meets `target_packet_loss`."""
    target_packet_loss: Share = 0.1
    """With `rate = "adaptive"`: highest expected packet loss that a modulation may have."""
    code_rate: Annotated[float, Field(gt=0, le=1)] = 1.0
    """Information bits per coded bit."""
    coding_gain_db: Annotated[float, Field(ge=0, le=20)] = 0.0
    """Reduction of the required Eb/N0 by the code, at equal bit-error rate."""
    packet_errors: Literal["formula", "sionna"] = "formula"
    """Bit errors in closed form, or packet errors from tables of simulated 5G LDPC codes (extra `phy`)."""
    burst_packets: Annotated[float, Field(ge=0, le=1e6)] = 0.0
    """Mean length of Gilbert-Elliott interference bursts; 0: no bursts."""
    burst_share: Share = 0.1
    """Share of packets that are in a burst."""
    burst_ber: Annotated[float, Field(gt=0, le=0.5)] = 0.5
    """Bit-error probability in a burst."""
    arq: Literal["none", "selective_repeat"] = "none"
    """Whether packets that fail their CRC are sent again."""
    max_attempts: Annotated[int, Field(ge=1, le=MAX_ATTEMPTS)] = 4
    """With `selective_repeat`: maximum number of transmissions of a packet."""
    bad_packets: Literal["erase", "accept"] = "erase"
    """Handling of a packet that is corrupted after its last attempt: erase it, or accept it with its bit
    errors."""
    max_abs_value: Annotated[float, Field(gt=0, allow_inf_nan=False)] = 1e3
    """With `bad_packets = "accept"`: numbers with a larger magnitude, or not finite, still count as
    erased."""
    symmetric: bool = True
    """Use a packet on a link only if it arrived in both directions, which preserves the mean of the
    parameters."""

    access: Literal["tdma", "parallel", "aloha", "csma"] = "tdma"
    """`tdma`: slots by graph colouring. `parallel`: orthogonal links that transmit at the same time. `aloha`,
    `csma`: slotted ALOHA and CSMA/CA, in which packets collide."""
    grid: Literal["continuous", "fitted"] = "continuous"
    """With `tdma`. `continuous`: superframes follow each other at once, so devices that have computed wait
    for the next one. `fitted`: superframes leave room for computing."""
    duty_cycle: Annotated[float, Field(ge=1e-6, le=1)] = 1.0
    """Largest share of the time in which a device may send."""
    shared_bandwidth: bool = False
    """With `parallel`: whether simultaneous transmissions divide `bandwidth_hz`, or each link has all of
    it."""
    interference: Literal["avoid", "add", "none"] = "avoid"
    """With `snr = "geometry"`. `avoid`: devices share a slot, or a part of the band, only if no link loses
    more than `interference_margin_db`. `add`: the graph alone decides, and interference is added to the
    noise. `none`: interference is ignored."""
    interference_margin_db: Annotated[float, Field(ge=0, le=100)] = 1.0
    """With `avoid`: how far interference may lower a mean SNR, in dB; 0: nothing is shared."""
    cast: Literal["broadcast", "unicast"] = "broadcast"
    """One transmission for all neighbours, at the rate of the worst link; or one transmission for each
    neighbour."""
    phy: PhySection = PhySection()
    analog: Analog = Analog()
    contention: Contention = Contention()
    options: Options = ()
    """Options of own path loss and fading; a file has them beside their names."""

    @property
    def fade(self) -> Fading:
        """Small-scale fading with its shape parameter."""
        if self.snr == "trace":
            return Fading("none", 0.0, "")
        shapes = {"rician": self.rician_k, "nakagami": self.nakagami_m}
        options = json.dumps(thaw(self.options)) if is_own(self.fading) else ""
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
    def attempts(self) -> int:
        """Maximum number of transmissions of a packet."""
        retransmits = self.kind == "digital" and self.arq == "selective_repeat"
        return self.max_attempts if retransmits else 1

    @property
    def contends(self) -> bool:
        """Whether devices contend for the channel."""
        return self.kind != "ideal" and self.access in ("aloha", "csma")

    @property
    def acknowledged(self) -> bool:
        """Whether receivers acknowledge frames with a bitmap of the packets that arrived."""
        return self.kind == "digital" and (self.symmetric or self.attempts > 1)

    def _conflicts(self) -> Iterator[str]:
        if self.snr == "matrix" and not self.snr_file:
            yield "radio.snr = matrix: needs radio.snr_file"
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
        if self.packet_errors == "sionna" and self.coding_gain_db:
            yield (
                "radio.packet_errors = sionna: its tables include the coding gain; "
                "set radio.coding_gain_db = 0"
            )
        if self.snr == "trace" and self.rate == "adaptive":
            yield "radio.rate = adaptive: needs SNRs, but a trace has delivery ratios; set radio.rate = fixed"
        yield from self._conflicts_with_phy()
        threshold = self.analog.gain_threshold
        # Settings call no code of users. A network in which own fading silences every link is refused later.
        known = self.kind == "analog" and not is_own(self.fading)
        if known and survival_probability(self.fade, threshold) < MIN_SEND_PROBABILITY:
            yield (
                f"radio.analog.gain_threshold = {threshold:g}: silences every link: with "
                f"radio.fading = {self.fading} the power gain (mean 1) exceeds it with a probability below "
                f"{MIN_SEND_PROBABILITY:g}; lower it"
            )
        if self.kind == "analog" and self.access == "parallel" and self.shared_bandwidth:
            yield ("radio.shared_bandwidth = true: an analog receiver needs the whole band; set it to false")
        if self.duty_cycle < 1 and self.access == "parallel":
            yield (
                f"radio.duty_cycle = {self.duty_cycle:g}: limits one band, and with radio.access = "
                f"parallel each link has its own; set radio.access = tdma, or radio.duty_cycle = 1"
            )
        if DOPPLER_MAX_HZ < self.doppler_hz < inf:
            yield (
                f"radio.doppler_hz = {self.doppler_hz:g}: must be at most {DOPPLER_MAX_HZ:g} Hz, or inf for "
                f"independent fades"
            )
        if self.coherence_packets and self.coherence_rounds > 1:
            yield (
                f"radio.coherence_rounds = {self.coherence_rounds}: cannot be combined with "
                f"radio.coherence_packets = {self.coherence_packets}; set radio.coherence_packets = 0"
            )

    def _conflicts_with_phy(self) -> Iterator[str]:
        phy = f"radio.phy.kind = {self.phy.kind}"
        if self.kind == "analog" and self.phy.kind != "textbook":
            yield f"radio.kind = analog: cannot be combined with {phy} or a radio.profile, which are digital"
        if self.is_real and self.access == "parallel" and self.shared_bandwidth:
            yield f"radio.shared_bandwidth = true: a radio with {phy} needs its whole band; set it to false"
        if self.is_real and self.has_constellation:
            if ofdm_code_rate(self.code_rate) is None:
                yield f"radio.code_rate = {self.code_rate:g}: with {phy} it must be 0.5, 0.667 or 0.75"
            if self.rate == "fixed" and self.modulation == "qam256":
                yield f"radio.modulation = qam256: with {phy} the fastest one is qam64"


class Mobility(Section):
    """Movement of the devices; it changes the SNR of links, and with `graph.kind = "in_range"` the links."""

    kind: Literal["none", "random_waypoint", "trace"] = "none"
    """Devices stand still, walk between random points of the area, or follow `trace.positions`."""
    speed_min_m_s: Annotated[float, Field(gt=0, le=1000)] = 0.5
    """Lowest walking speed."""
    speed_max_m_s: Annotated[float, Field(gt=0, le=1000)] = 2.0
    """Highest walking speed."""
    pause_s: Annotated[float, Field(ge=0, le=1e6)] = 0.0
    """Pause at each point."""
    round_s: Annotated[float, Field(gt=0, le=1e6)] = 1.0
    """Seconds of movement between two rounds."""

    def _conflicts(self) -> Iterator[str]:
        if self.speed_min_m_s > self.speed_max_m_s:
            yield (
                f"mobility.speed_min_m_s = {self.speed_min_m_s:g}: must be at most "
                f"mobility.speed_max_m_s = {self.speed_max_m_s:g}"
            )


USUAL_CYCLES = 2e6


class Device(Section):
    """Cost of computing and communicating; the defaults are those of a small single-board computer."""

    cpu_hz: Annotated[PerDevice, Each(ge=1, le=1e12)] = 1e9
    """Clock frequency of the processor."""
    frequency: Literal["fixed", "deadline"] = "fixed"
    """`fixed`: always `cpu_hz`. `deadline`: f = tau c b / T, the lowest frequency at which tau local steps of
    b samples with c cycles each fit into the T seconds available. A cycle costs kappa f^2 joules, so this
    multiplies the energy of computing by (f / `cpu_hz`)^2."""
    cpu_min_hz: Annotated[float, Field(ge=1, le=1e12)] = 1e8
    """With `frequency = "deadline"`: lowest clock frequency."""
    cycles_per_sample: Annotated[PerDevice | Literal["auto"], Each(ge=0, le=1e15, word="auto")] = USUAL_CYCLES
    """Processor cycles per sample and local step; `auto`: from the operations that torch counts in one."""
    flops_per_cycle: Annotated[float, Field(ge=1e-3, le=1e9)] = 1.0
    """With `cycles_per_sample = "auto"`: floating-point operations of the processor in a cycle."""
    switched_capacitance: Annotated[PerDevice, Each(ge=0, le=1e-15)] = 1e-28
    """Effective switched capacitance kappa: a cycle at frequency f costs kappa f^2 joules."""
    compute: Literal["modelled", "measured"] = "modelled"
    """Computing time as cycles over frequency, or as the processor time measured on this host."""
    tx_circuit_power_w: Annotated[float, Field(ge=0, le=1000)] = 0.0
    """Power drawn while sending, in addition to that of the amplifier and to `idle_power_w`."""
    amplifier_efficiency: Annotated[float, Field(ge=0.001, le=1)] = 1.0
    """Radiated power over the power that the amplifier draws."""
    rx_power_w: Annotated[float, Field(ge=0, le=1000)] = 0.05
    """Power drawn while receiving, in addition to `idle_power_w`."""
    idle_power_w: Annotated[float, Field(ge=0, le=1000)] = 0.01
    """Power drawn all the time; computing, sending and receiving are added to it."""
    sleep_power_w: Annotated[float, Field(ge=0, le=1000)] = 0.0
    """With `graph.sleep_share`: power drawn instead of `idle_power_w` in rounds that a device sleeps."""

    def _conflicts(self) -> Iterator[str]:
        if self.frequency == "fixed":
            return
        if self.cpu_min_hz > least(self.cpu_hz):
            yield (
                f"device.cpu_min_hz = {self.cpu_min_hz:g}: must be at most {least(self.cpu_hz):g} Hz, the "
                f"lowest device.cpu_hz"
            )
        if self.compute == "measured":
            yield (
                "device.frequency = deadline: needs the number of processor cycles in advance; "
                "set device.compute = modelled"
            )
