"""`hearsay link`: simulates one link and compares it with theory."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.options import AsJson
from protocol.errors import EXIT_SIGNAL, BadInput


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
        typer.Option(
            metavar="NAME",
            help="bpsk, qpsk, qam16, qam64, qam256 or shannon; with --sweep also several, as in qpsk,qam16 "
            "(default: qpsk).",
            rich_help_panel="Channel",
        ),
    ] = "",
    fading: Annotated[
        str,
        typer.Option(
            metavar="KIND",
            help="none, rayleigh, rician:K (K is linear) or nakagami:M; with --sweep also several (default: "
            "rayleigh).",
            rich_help_panel="Channel",
        ),
    ] = "",
    snr_db: Annotated[
        str | None,
        typer.Option(
            metavar="DB",
            help="Mean Es/N0 at the receiver in dB (default: 20).",
            rich_help_panel="Channel",
        ),
    ] = None,
    distance_m: Annotated[
        str | None,
        typer.Option(
            metavar="METRES",
            help="Distance in metres, instead of --snr-db; power, path loss and noise then give the SNR "
            "(default: none).",
            rich_help_panel="Channel",
        ),
    ] = None,
    packet_bytes: Annotated[
        str | None,
        typer.Option(
            metavar="BYTES",
            help="Packet size in bytes, checksum included (default: 256).",
            rich_help_panel="Packets",
        ),
    ] = None,
    packets: Annotated[
        str | None,
        typer.Option(
            metavar="NUMBER",
            help="Packets to send (default: 20000, or 2000 per point of a sweep).",
            rich_help_panel="Packets",
        ),
    ] = None,
    coherence_packets: Annotated[
        str | None,
        typer.Option(
            metavar="NUMBER",
            help="Packets per fade. With 0, a fade lasts for a frame of 128 packets and its retransmissions "
            "(default: 1, also if FILE has 0).",
            rich_help_panel="Channel",
        ),
    ] = None,
    arq: Annotated[
        str,
        typer.Option(
            metavar="NAME",
            help="none, or selective_repeat: packets that fail their CRC are retransmitted (default: none).",
            rich_help_panel="Packets",
        ),
    ] = "",
    max_attempts: Annotated[
        str | None,
        typer.Option(
            metavar="NUMBER",
            help="Maximum attempts per packet with selective_repeat (default: 4).",
            rich_help_panel="Packets",
        ),
    ] = None,
    tx_power_dbm: Annotated[
        str | None,
        typer.Option(
            metavar="DBM",
            help="Transmit power in dBm, for energy and --distance-m. Required if the devices in FILE have "
            "different powers (default: 10).",
            rich_help_panel="Channel",
        ),
    ] = None,
    bandwidth_hz: Annotated[
        str | None,
        typer.Option(
            metavar="HZ",
            help="Bandwidth in Hz, equal to the symbol rate (default: 1e6).",
            rich_help_panel="Channel",
        ),
    ] = None,
    seed: Annotated[
        str | None,
        typer.Option(
            metavar="NUMBER",
            help="Seed of fades, bit errors and payload, incremented at each point of a sweep (default: 1).",
        ),
    ] = None,
    overrides: Annotated[
        list[str] | None,
        typer.Option(
            "--set",
            metavar="KEY=VALUE",
            help="Override a setting, as in radio.code_rate=0.5. Repeatable.",
        ),
    ] = None,
    sweep: Annotated[
        str,
        typer.Option(
            metavar="NAME=A:B:STEP",
            help="Sweep a numeric option from A to B, both included, as in snr-db=-5:30:1 "
            "(default: one point).",
            rich_help_panel="Sweep",
        ),
    ] = "",
    plot: Annotated[
        Path | None,
        typer.Option(
            metavar="PNG",
            help="With --sweep: PNG file for curves of bit-error rate, packet loss, goodput and energy "
            "(default: none).",
            rich_help_panel="Sweep",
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
        from coordinator.control.interrupt import Interrupt
        from hearsay.link_curves.options import LinkOptions, set_up
        from hearsay.link_curves.sweep import measure_sweep
        from hearsay.link_curves.table import curve_columns, link_table, sweep_table
        from hearsay.terminal.console import open_console
        from hearsay.terminal.delayed_progress import DelayedProgress
        from hearsay.terminal.wide_tables import fitted
        from protocol.errors import Interrupted

        given = {name: text for name, text in numbers.items() if text is not None}
        options = LinkOptions(
            file, tuple(overrides or ()), modulation, fading, arq, numbers=given, sweep=sweep
        )
        to_do = set_up(options)
        if plot is not None:
            if not sweep:
                raise BadInput(f"--plot {plot}: needs a sweep; add --sweep, as in snr-db=-5:30:1")
            from hearsay.link_curves.waterfall import draw, refuse_unwritable

            refuse_unwritable(plot)
        with (
            Interrupt.caught() as interrupt,
            DelayedProgress(open_console(stderr=True), "sending packets", to_do.num_packets) as patience,
        ):

            def tick(done: int) -> None:
                patience.advance(done)
                if interrupt.count:
                    raise Interrupted

            try:
                measured = measure_sweep(to_do, tick=tick)
                if plot is not None:
                    draw(to_do, measured, plot)
            except Interrupted as stopped:
                typer.echo("hearsay: interrupted; nothing was written", err=True)
                raise typer.Exit(EXIT_SIGNAL + interrupt.number) from stopped
        console = open_console()
        if not sweep:
            [[point]] = measured
            if as_json:
                typer.echo(point.model_dump_json())
            else:
                console.print(link_table(point))
            return
        if as_json:
            from json import dumps

            points = [point.model_dump() for curve in measured for point in curve]
            typer.echo(dumps({"swept": to_do.swept, "sweep": points}))
        else:
            console.width = max(console.width, 0 if console.is_terminal else 160)
            num_keys = len(curve_columns(to_do)) + 1
            console.print(*fitted(sweep_table(to_do, measured), console.width, num_keys=num_keys))
            if plot is not None:
                console.print(f"figure: {plot}", soft_wrap=True, highlight=False, markup=False)
