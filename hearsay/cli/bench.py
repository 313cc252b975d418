"""`hearsay bench`: measures how long a round takes on this host, and compares measurements."""

import os
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.options import AsJson, BaseImage, Mounts, Overrides, is_given
from hearsay.cli.usage import WithRemedies, WithScript, command_after_dashes, typed_words

bench = typer.Typer(help="Benchmark rounds on this host, and compare benchmarks.", no_args_is_help=True)

_cases = partial(typer.Option, rich_help_panel="Cases: lists separated by commas")
_hosts = partial(typer.Option, rich_help_panel="Containers and other hosts")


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
    axes: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="KEY=VALUES",
            help="A setting and its values, as in `hearsay sweep`: `codec.kind=float32,int8`.",
            show_default=False,
        ),
    ] = None,
    overrides: Overrides = None,
    devices: Annotated[
        str, _cases(metavar="NUMBERS", help="Numbers of devices; built-in cases need at least 3.")
    ] = "4,8,16",
    params: Annotated[
        str,
        _cases(
            metavar="SIZES",
            help="Parameters of a perceptron, such as 100k or 25M; or cnn, mlp, resnet20 or vit, on images "
            "of 32x32 pixels; or quickstart (the model of that experiment).",
        ),
    ] = "100k,1.6M",
    transport: Annotated[
        str,
        _cases(
            metavar="KINDS",
            help="`zmq` (shared memory on one host), `tcp` (zmq over TCP), `gloo` (over TCP), `memory` or "
            "`nccl` (default: all but nccl; zmq with --compose or --listen; tcp with --link).",
            show_default=False,
        ),
    ] = "",
    radio: Annotated[str, _cases(metavar="KINDS", help="Values of radio.kind.")] = "ideal,digital",
    method: Annotated[
        str,
        _cases(
            metavar="NAMES",
            help="Values of method, such as dpsgd or diloco (default: dpsgd).",
            show_default=False,
        ),
    ] = "",
    processor: Annotated[
        str,
        _cases(
            metavar="KINDS",
            help="Where devices compute: cpu or gpu (default: cpu; gpu with nccl).",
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
        _hosts(
            metavar="RATE,DELAY",
            help="Also predict the times on a network with this rate for each device and this one-way delay, "
            "such as 100mbit,40ms, and what overlap and compression would give there.",
            show_default=False,
        ),
    ] = None,
    target: Annotated[
        str | None,
        typer.Option(
            metavar="SCORE",
            help="Also train each case of a file or a script on this host, and give its time to this score.",
            show_default=False,
        ),
    ] = None,
    compose: Annotated[
        bool,
        _hosts(
            "--compose",
            help="Also run each case in the containers of `hearsay render compose`; a script, or a file with "
            "--base-image, runs only there.",
        ),
    ] = False,
    listen: Annotated[
        str,
        _hosts(
            metavar="tcp://HOST:PORT",
            help="Wait at this address for external devices, which rejoin for each run.",
        ),
    ] = "",
    secret: Annotated[
        Path | None,
        _hosts(
            metavar="FILE", help="With --listen: the secret shared with the devices, as for `hearsay run`."
        ),
    ] = None,
    as_json: AsJson = False,
    base_image: BaseImage = None,
    mounts: Mounts = None,
) -> None:
    """Measure the wall-clock time of a round and of a whole run, and name the bottleneck.

    Measures built-in cases against a minimal baseline, an experiment FILE, or a training script whose command
    follows two dashes. Runs every combination of the options and axes; with a file or a script, options that
    you leave out keep the experiment's settings. Writes bench.json and a figure. The defaults take about 15
    minutes. See `hearsay docs bench`.

    Example: hearsay bench latency codec.kind=float32,int8 --quick --link 20mbit,10ms
    """
    with report_errors(result_on_stdout=as_json):
        from coordinator.launch.scripts.user_script import UserScript
        from hearsay.bench.command import measure_latency
        from hearsay.bench.request import Options, with_defaults
        from hearsay.deploy.images import parse_base_image
        from hearsay.sweeps.points.axes import parse_axes

        command, axes = command_after_dashes(context), axes or []
        if file and "=" in str(file) and not os.path.exists(file):  # noqa: PTH110  # Path raises for long names
            file, axes = None, [str(file), *axes]
        options = Options(
            devices,
            params,
            transport,
            radio,
            rounds,
            repeats,
            compose,
            method,
            processor,
            file=file,
            script=None if command is None else UserScript.of(command, is_local=not compose),
            overrides=overrides or (),
            link=link,
            listen=listen,
            secret=secret,
            base_image=parse_base_image(base_image),
            mounts=mounts or (),
            axes=parse_axes(axes),
            target=target,
        )
        options = with_defaults(
            options, {name for name in context.params if is_given(context, name)}, quick=quick
        )
        if code := measure_latency(options, out, typed_words(context), details=details, as_json=as_json):
            raise typer.Exit(code)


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
        from hearsay.bench.comparison.table import print_comparison

        found = compare_files(a, b)
        if as_json:
            typer.echo(found.model_dump_json())
        else:
            print_comparison(found)
