"""`hearsay bench`: measures how long a round takes on this host, and compares measurements."""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.options import AsJson, BaseImage, Mounts, Overrides, is_given
from hearsay.cli.usage import WithRemedies, WithScript, command_after_dashes
from protocol.errors import EXIT_SIGNAL

bench = typer.Typer(help="Benchmark rounds on this host, and compare benchmarks.", no_args_is_help=True)

_CASES = "Cases: lists separated by commas"
_QUICK_CASES = {"devices": "4", "params": "1.6M", "radio": "ideal"}
_QUICK_COUNTS = {"rounds": "15", "repeats": "2"}
_MANY_RUNS = 100


@bench.command(cls=WithScript)
def latency(
    context: typer.Context,
    file: Annotated[
        Path | None,
        typer.Argument(
            metavar="FILE",
            help="Experiment file (TOML) to measure instead of the built-in cases, or the network "
            "of a script.",
            show_default=False,
        ),
    ] = None,
    overrides: Overrides = None,
    devices: Annotated[
        str,
        typer.Option(
            metavar="NUMBERS",
            help="Numbers of devices; built-in cases need at least 3.",
            rich_help_panel=_CASES,
        ),
    ] = "4,8,16",
    params: Annotated[
        str,
        typer.Option(
            metavar="SIZES",
            help="Parameters of the built-in model, such as 100k or 25M, or quickstart (the model of that "
            "experiment).",
            rich_help_panel=_CASES,
        ),
    ] = "100k,1.6M",
    transport: Annotated[
        str,
        typer.Option(
            metavar="KINDS",
            help="`zmq` (shared memory on one host), `tcp` (zmq over TCP), `gloo` (over TCP), `memory` or "
            "`nccl` (default: all but nccl; zmq with --compose or --listen; tcp with --link).",
            rich_help_panel=_CASES,
            show_default=False,
        ),
    ] = "",
    radio: Annotated[
        str, typer.Option(metavar="KINDS", help="Values of radio.kind.", rich_help_panel=_CASES)
    ] = "ideal,digital",
    method: Annotated[
        str,
        typer.Option(
            metavar="NAMES",
            help="Values of method, such as dpsgd or diloco (default: dpsgd).",
            rich_help_panel=_CASES,
            show_default=False,
        ),
    ] = "",
    processor: Annotated[
        str,
        typer.Option(
            metavar="KINDS",
            help="Where devices compute: cpu or gpu (default: cpu; gpu with nccl).",
            rich_help_panel=_CASES,
            show_default=False,
        ),
    ] = "",
    quick: Annotated[
        bool,
        typer.Option(
            "--quick",
            help="Use defaults that take less than a minute: --rounds 15 --repeats 2, and for built-in cases "
            "--devices 4 --params 1.6M --transport zmq,tcp,gloo --radio ideal.",
        ),
    ] = False,
    details: Annotated[
        bool, typer.Option("--details", help="Also print all stages, memory, CPU time and traffic.")
    ] = False,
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
    link: Annotated[
        str | None,
        typer.Option(
            metavar="RATE,DELAY",
            help="Also predict the times on a network with this rate for each device and this one-way delay, "
            "such as 100mbit,40ms, and what overlap and compression would give there.",
            rich_help_panel="Containers and other hosts",
            show_default=False,
        ),
    ] = None,
    compose: Annotated[
        bool,
        typer.Option(
            "--compose",
            help="Also run each case in the containers of `hearsay render compose`; a script, or a file with "
            "--base-image, runs only there.",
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
    base_image: BaseImage = None,
    mounts: Mounts = None,
) -> None:
    """Measure the wall-clock time of a round and of a whole run, and name the bottleneck.

    Measures built-in cases against a minimal baseline, an experiment FILE, or a training script whose command
    follows two dashes. Runs every combination of the cases; with a file or a script, options that you leave
    out keep the experiment's settings. Writes bench.json and a figure. The defaults take about 15 minutes.
    See `hearsay docs bench`.

    Example: hearsay bench latency --quick --method dpsgd,diloco
    """
    with report_errors(result_on_stdout=as_json):
        from coordinator.control.interrupt import Interrupt
        from coordinator.launch.launcher import ExternalLauncher, LocalLauncher
        from coordinator.launch.scripts.user_script import UserScript
        from hearsay.bench.answer import print_bench
        from hearsay.bench.capacity import require_capacity
        from hearsay.bench.cases import Options, order, parse_request
        from hearsay.bench.containers import build_images, require_containers
        from hearsay.bench.custom_file import file_request
        from hearsay.bench.latency import Bench, bench_folder, measure_all
        from hearsay.bench.link import parse_link
        from hearsay.bench.prediction import require_predictable
        from hearsay.deploy.images import parse_base_image
        from hearsay.terminal.console import open_console
        from hearsay.terminal.delayed_progress import DelayedProgress
        from protocol.errors import BadInput, Interrupted
        from protocol.host.benchmarking import VARIABLE
        from protocol.host.notes import note

        command = command_after_dashes(context)
        script = None if command is None else UserScript.of(command, is_local=not compose)
        if bool(listen) != bool(secret):
            raise BadInput("--listen, --secret: one needs the other; devices rejoin for each run")
        if listen and compose:
            raise BadInput("--listen, --compose: devices are external or in containers; choose one")
        if script and listen:
            raise BadInput("--listen: a script is measured on this host; leave the option out")
        if (base_image is not None or mounts) and not (compose and (file or script)):
            flag = "--mount" if mounts else "--base-image"
            raise BadInput(f"{flag}: needs --compose, and an experiment file or a script")
        given_link = None if link is None else parse_link(link)
        if given_link and (listen or compose):
            flag = "--listen" if listen else "--compose"
            raise BadInput(f"--link, {flag}: a link is predicted from processes of this host; choose one")
        if given_link and transport not in ("", "tcp"):
            raise BadInput(f"--transport {transport}: --link predicts only tcp; leave the option out")
        is_built_in = file is None and script is None
        if is_built_in and overrides:
            raise BadInput(f"--set {overrides[0]}: changes an experiment file; name one, or a script")
        defaults = {"devices": "", "params": "", "radio": ""}
        if given_link:
            transport = "tcp"
        if is_built_in:
            on_this_host = "zmq,tcp,gloo" if quick else "zmq,tcp,gloo,memory"
            transport = transport or ("zmq" if listen or compose else on_this_host)
            defaults = _QUICK_CASES if quick else {}
            defaults = defaults | ({"radio": "ideal"} if given_link else {})
        if quick:
            defaults = defaults | _QUICK_COUNTS
        options = Options(devices, params, transport, radio, rounds, repeats, compose, method, processor)
        options = replace(options, base_image=parse_base_image(base_image), mounts=tuple(mounts or ()))
        left_out = {name: value for name, value in defaults.items() if not is_given(context, name)}
        options = Options(**(vars(options) | left_out))
        if listen and "," in options.devices:
            raise BadInput(f"--devices {devices}: name only the number of devices that join at --listen")
        request = (
            parse_request(options) if is_built_in else file_request(file, overrides or (), options, script)
        )
        if given_link:
            for wanted in request.experiments.values():
                require_predictable(wanted)
            request = replace(request, link=given_link)
        launcher = ExternalLauncher(listen, secret=secret) if listen else LocalLauncher()
        num_steps = len(order(request))
        num_runs = request.repeats * len(request.cases)
        what = f"measuring {num_runs} runs" if num_runs > 1 else "measuring one run"
        with bench_folder(out) as folder, Interrupt.caught() as interrupt:
            with suppress(Interrupted):  # the measurement then ends before its first run
                require_capacity(request, interrupt, is_local=not listen)
                require_containers(request, interrupt)
                build_images(request, folder, interrupt)
            if listen and any(wanted.may_use_gpus for wanted in request.experiments.values()):
                note(f"note: start devices on GPUs with {VARIABLE}=1, so that times include pending work")
            if num_runs > _MANY_RUNS and not quick:
                note(f"note: {num_runs} runs take many minutes; --quick answers within one")
            made = Bench(request, folder, interrupt, launcher)
            with DelayedProgress(open_console(stderr=True), what, num_steps) as patience:
                record = measure_all(made, lambda _: patience.advance(1))
            if record.cases:
                if as_json:
                    typer.echo(record.model_dump_json())
                print_bench(record, made, open_console(stderr=as_json), details=details)
            else:
                typer.echo("hearsay: interrupted before a run was finished; nothing was kept", err=True)
        if interrupt.count:
            raise typer.Exit(EXIT_SIGNAL + interrupt.number)


@bench.command(cls=WithRemedies)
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
        from hearsay.bench.comparison.compare import compare as compare_files
        from hearsay.bench.comparison.table import comparison_table
        from hearsay.terminal.console import open_console
        from hearsay.terminal.wide_tables import fitted

        found = compare_files(a, b)
        if as_json:
            typer.echo(found.model_dump_json())
            return
        console = open_console()
        console.width = max(console.width, 0 if console.is_terminal else 160)
        console.print(*fitted(comparison_table(found), console.width, num_keys=5))  # case and quantity
