"""`hearsay bench`: measures how long a round takes on this host, and compares measurements."""

from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import EXIT_SIGNAL, report_errors
from hearsay.cli.options import AsJson, Overrides

bench = typer.Typer(help="Benchmark rounds on this host, and compare benchmarks.", no_args_is_help=True)


@bench.command()
def latency(
    context: typer.Context,
    file: Annotated[
        Path | None,
        typer.Argument(
            metavar="FILE",
            help="Experiment file (TOML) to measure instead of the built-in cases.",
            show_default=False,
        ),
    ] = None,
    overrides: Overrides = None,
    devices: Annotated[
        str,
        typer.Option(
            metavar="NUMBERS",
            help="Numbers of devices on a ring, each at least 3.",
            rich_help_panel="Built-in cases",
        ),
    ] = "4,8,16",
    params: Annotated[
        str,
        typer.Option(
            metavar="SIZES",
            help="Model sizes in parameters: 100k, 1.6M, or quickstart (the model of that experiment).",
            rich_help_panel="Built-in cases",
        ),
    ] = "100k,1.6M",
    transport: Annotated[
        str,
        typer.Option(
            metavar="KINDS",
            help="Values of transport.kind, or `tcp` for zmq without shared memory (default: all; zmq with "
            "--compose or --listen).",
            rich_help_panel="Built-in cases",
            show_default=False,
        ),
    ] = "",
    radio: Annotated[
        str, typer.Option(metavar="KINDS", help="Values of radio.kind.", rich_help_panel="Built-in cases")
    ] = "ideal,digital",
    rounds: Annotated[
        str, typer.Option(metavar="NUMBER", help="Measured rounds per run, after a warm-up.")
    ] = "50",
    repeats: Annotated[str, typer.Option(metavar="NUMBER", help="Runs per case.")] = "3",
    out: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR",
            help="Output folder, new or empty (default: runs/bench-latency-TIME).",
            show_default=False,
        ),
    ] = None,
    compose: Annotated[
        bool,
        typer.Option(
            "--compose",
            help="Also run each case in the containers of `hearsay render compose`.",
            rich_help_panel="Containers and other hosts",
        ),
    ] = False,
    listen: Annotated[
        str,
        typer.Option(
            metavar="tcp://HOST:PORT",
            help="Wait at this address for external devices, which rejoin for each run.",
            rich_help_panel="Containers and other hosts",
        ),
    ] = "",
    secret: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="With --listen: the secret shared with the devices, as for `hearsay run`.",
            rich_help_panel="Containers and other hosts",
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Measure the wall-clock time of rounds against a minimal baseline.

    Runs every combination of the given cases, breaks a round down into its phases, and writes bench.json and
    a figure. The defaults take about 15 minutes. See `hearsay docs bench`.

    Example: hearsay bench latency --devices 8,16,32 --params quickstart --transport zmq --radio ideal
    """
    with report_errors(result_on_stdout=as_json):
        from coordinator.control.interrupt import Interrupt
        from coordinator.launch.launcher import ExternalLauncher, LocalLauncher
        from hearsay.cli.bench.cases import TRANSPORTS, Options, order, parse_request
        from hearsay.cli.bench.containers import require_containers
        from hearsay.cli.bench.custom_file import file_request
        from hearsay.cli.bench.latency import Bench, bench_folder, measure_all
        from hearsay.cli.bench.table import print_bench
        from hearsay.terminal.console import open_console
        from hearsay.terminal.delayed_progress import DelayedProgress
        from protocol.errors import BadInput, Interrupted

        if bool(listen) != bool(secret):
            raise BadInput("--listen, --secret: one needs the other; devices rejoin for each run")
        if listen and compose:
            raise BadInput("--listen, --compose: devices are external or in containers; choose one")
        if file is not None:
            _refuse_case_options(context)
            request = file_request(file, overrides or (), rounds=rounds, repeats=repeats, compose=compose)
        elif overrides:
            raise BadInput(f"--set {overrides[0]}: changes an experiment file; name one")
        elif listen and "," in devices:
            raise BadInput(f"--devices {devices}: name only the number of devices that join at --listen")
        else:
            transports = transport or ("zmq" if listen or compose else ",".join(TRANSPORTS))
            request = parse_request(Options(devices, params, transports, radio, rounds, repeats, compose))
        launcher = ExternalLauncher(listen, secret=secret) if listen else LocalLauncher()
        num_steps = len(order(request))
        what = f"measuring {request.repeats * len(request.cases)} runs"
        with bench_folder(out) as folder, Interrupt.caught() as interrupt:
            with suppress(Interrupted):  # the measurement then ends before its first run
                require_containers(request, interrupt)
            made = Bench(request, folder, interrupt, launcher)
            with DelayedProgress(open_console(stderr=True), what, num_steps) as patience:
                record = measure_all(made, lambda _: patience.advance(1))
            if record.cases:
                if as_json:
                    typer.echo(record.model_dump_json())
                print_bench(record, made, open_console(stderr=as_json))
            else:
                typer.echo("hearsay: interrupted before a run was finished; nothing was kept", err=True)
        if interrupt.count:
            raise typer.Exit(EXIT_SIGNAL + interrupt.number)


def _refuse_case_options(context: typer.Context) -> None:
    """Raise BadInput for an option of the built-in cases, which an experiment file would ignore."""
    from protocol.errors import BadInput

    keys = {
        "devices": "devices",
        "params": "model.kind",
        "transport": "transport.kind",
        "radio": "radio.kind",
    }
    for option, key in keys.items():
        source = context.get_parameter_source(option)
        if source is not None and source.name == "COMMANDLINE":
            raise BadInput(f"--{option}: selects built-in cases; with a file use --set {key}=VALUE")


@bench.command()
def compare(
    a: Annotated[Path, typer.Argument(metavar="A.json", help="The bench.json of a measurement.")],
    b: Annotated[
        Path,
        typer.Argument(metavar="B.json", help="The bench.json of another measurement, with the same cases."),
    ],
    as_json: AsJson = False,
) -> None:
    """Test which differences between two benchmarks are significant.

    Uses Welch's test over the repeats of each case, with control of the false discovery rate.

    Example: hearsay bench compare before/bench.json after/bench.json
    """
    with report_errors():
        from hearsay.cli.bench.comparison.compare import compare as compare_files
        from hearsay.cli.bench.comparison.table import comparison_table
        from hearsay.terminal.console import open_console
        from hearsay.terminal.wide_tables import fitted

        found = compare_files(a, b)
        if as_json:
            typer.echo(found.model_dump_json())
            return
        console = open_console()
        console.width = max(console.width, 0 if console.is_terminal else 160)
        console.print(*fitted(comparison_table(found), console.width, num_keys=5))  # case and quantity
