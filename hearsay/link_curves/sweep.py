"""A sweep over simulated links: its curves, and the results at every point."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeAlias

from coordinator.launch.describe import packet_error_tables
from hearsay.link_curves.bench import Bench
from hearsay.link_curves.point import LinkPoint, measure_point
from protocol.radio.packet_errors import PacketErrorTable

Number: TypeAlias = int | float


@dataclass(frozen=True)
class LinkCurve:
    """Links that differ in the swept option only."""

    modulation: str
    fading: str
    benches: tuple[Bench, ...]


@dataclass(frozen=True)
class Sweep:
    """The links to simulate; `swept` is the name of an option, or empty for a single point."""

    swept: str
    values: tuple[Number, ...]
    """Values of the swept option, one for each link of a curve."""
    curves: tuple[LinkCurve, ...]

    @property
    def num_packets(self) -> int:
        """Packets of all links together."""
        return sum(bench.packets for curve in self.curves for bench in curve.benches)


CurvePoints: TypeAlias = tuple[tuple[LinkPoint, ...], ...]
"""The results at the points of every curve."""


def measure_sweep(sweep: Sweep, *, tick: Callable[[int], None] = lambda packets: None) -> CurvePoints:
    """Simulate every point of a sweep.

    tick is called after each frame with the number of its packets; an exception that it raises ends the
    sweep.
    """
    tables: dict[tuple[str, float, int], PacketErrorTable | None] = {}

    def point(bench: Bench) -> LinkPoint:
        experiment = bench.experiment
        key = (experiment.radio.modulation, experiment.radio.code_rate, experiment.codec.packet_bytes)
        if key not in tables:
            tables[key] = next(iter(packet_error_tables(experiment)), None)
        return measure_point(bench, tables[key], tick=tick)

    return tuple(tuple(point(bench) for bench in curve.benches) for curve in sweep.curves)


def headline(point: LinkPoint, sweep: Sweep | None = None) -> str:
    """Describe the link in one line, without the settings that differ between points or curves."""
    curves = () if sweep is None else sweep.curves
    apart = set() if sweep is None else {sweep.swept}
    apart |= {"modulation"} if len({curve.modulation for curve in curves}) > 1 else set()
    apart |= {"fading"} if len({curve.fading for curve in curves}) > 1 else set()
    if point.distance_m is not None and apart & {"distance-m", "tx-power-dbm", "bandwidth-hz"}:
        apart.add("snr-db")
    fading = "no fading" if point.fading == "none" else f"{point.fading} fading"
    a_fade = f"packets per fade: {point.coherence_packets or point.frame_packets:,}"
    parts = {
        "modulation": point.modulation,
        "fading": fading,
        "snr-db": f"mean Es/N0 {point.snr_db:.4g} dB",
        "distance-m": "" if point.distance_m is None else f"{point.distance_m:g} m",
        "packets": f"{point.packets:,} packets",
        "packet-bytes": f"{point.packet_bytes:,} bytes per packet",
        "coherence-packets": "" if point.fading == "none" and "fading" not in apart else a_fade,
        "max-attempts": "no ARQ" if point.arq == "none" else f"at most {point.max_attempts} attempts",
    }
    return ", ".join(text for name, text in parts.items() if text and name not in apart)
