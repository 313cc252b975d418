"""`hearsay link`: simulates one link and compares it with theory."""

from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.options import AsJson

_channel = partial(typer.Option, rich_help_panel="Channel")
_packets = partial(typer.Option, rich_help_panel="Packets")
_sweep = partial(typer.Option, rich_help_panel="Sweep")


def link(
    file: Annotated[
        Path | None,
        typer.Argument(
            metavar="FILE",
            help="Experiment file (TOML) that provides the radio, codec, device and seed (default: built-in "
            "values).",
            show_default=False,
        ),
    ] = None,
    modulation: Annotated[
        str,
        _channel(
            metavar="NAME",
            help="bpsk, qpsk, qam16, qam64, qam256 or shannon; with --sweep also several, as in qpsk,qam16 "
            "(default: qpsk).",
        ),
    ] = "",
    fading: Annotated[
        str,
        _channel(
            metavar="KIND",
            help="none, rayleigh, rician:K (K is linear) or nakagami:M; with --sweep also several (default: "
            "rayleigh).",
        ),
    ] = "",
    snr_db: Annotated[
        float | None, _channel(metavar="DB", help="Mean Es/N0 at the receiver in dB (default: 20).")
    ] = None,
    distance_m: Annotated[
        float | None,
        _channel(
            metavar="METRES",
            help="Distance in metres, instead of --snr-db; power, path loss and noise then give the SNR "
            "(default: none).",
        ),
    ] = None,
    packet_bytes: Annotated[
        int | None, _packets(metavar="BYTES", help="Packet size in bytes, checksum included (default: 256).")
    ] = None,
    packets: Annotated[
        int | None,
        _packets(metavar="NUMBER", help="Packets to send (default: 20000, or 2000 per point of a sweep)."),
    ] = None,
    coherence_packets: Annotated[
        int | None,
        _channel(
            metavar="NUMBER",
            help="Packets per fade. With 0, a fade lasts for a frame of 128 packets and its retransmissions "
            "(default: 1, also if FILE has 0).",
        ),
    ] = None,
    arq: Annotated[
        str,
        _packets(
            metavar="NAME",
            help="none, or selective_repeat: packets that fail their CRC are retransmitted (default: none).",
        ),
    ] = "",
    max_attempts: Annotated[
        int | None,
        _packets(metavar="NUMBER", help="Maximum attempts per packet with selective_repeat (default: 4)."),
    ] = None,
    tx_power_dbm: Annotated[
        float | None,
        _channel(
            metavar="DBM",
            help="Transmit power in dBm, for energy and --distance-m. Required if the devices in FILE have "
            "different powers (default: 10).",
        ),
    ] = None,
    bandwidth_hz: Annotated[
        float | None, _channel(metavar="HZ", help="Bandwidth in Hz, equal to the symbol rate (default: 1e6).")
    ] = None,
    seed: Annotated[
        int | None,
        typer.Option(
            metavar="NUMBER",
            help="Seed of fades, bit errors and payload, incremented at each point of a sweep (default: 1).",
        ),
    ] = None,
    overrides: Annotated[
        list[str] | None,
        typer.Option(
            "--set", metavar="KEY=VALUE", help="Override a setting, as in radio.code_rate=0.5. Repeatable."
        ),
    ] = None,
    sweep: Annotated[
        str,
        _sweep(
            metavar="NAME=A:B:STEP",
            help="Sweep a numeric option from A to B, both included, as in snr-db=-5:30:1 "
            "(default: one point).",
        ),
    ] = "",
    plot: Annotated[
        Path | None,
        _sweep(
            metavar="PNG",
            help="With --sweep: PNG file for curves of bit-error rate, packet loss, goodput and energy "
            "(default: none).",
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Simulate one radio link and compare it with theory.

    Sends packets with the codec, fading, bit errors, CRCs and retransmissions of a run, but without slots.
    Reports bit-error rate, packet loss, attempts, goodput, airtime and energy per delivered bit, next to
    closed forms where they exist. float32 replaces difference compression. Values in FILE replace the
    defaults below.

    Example: hearsay link --modulation qpsk,qam16 --sweep snr-db=-5:30:5 --plot waterfall.png
    """
    numbers = {
        "snr-db": snr_db,
        "distance-m": distance_m,
        "packet-bytes": packet_bytes,
        "packets": packets,
        "coherence-packets": coherence_packets,
        "max-attempts": max_attempts,
        "tx-power-dbm": tx_power_dbm,
        "bandwidth-hz": bandwidth_hz,
        "seed": seed,
    }
    with report_errors():
        from hearsay.link_curves.command import simulate_links
        from hearsay.link_curves.options import LinkOptions

        given = {name: number for name, number in numbers.items() if number is not None}
        options = LinkOptions(file, tuple(overrides or ()), modulation, fading, arq, given, sweep)
        if code := simulate_links(options, plot, as_json=as_json):
            raise typer.Exit(code)
