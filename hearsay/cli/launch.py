"""`hearsay launch`: runs an experiment whose devices are copies of the user's own script."""

from typing import Annotated

import typer

from hearsay.cli.exits import interruptible, report_errors
from hearsay.cli.options import AsJson, Figure, File, Live, Out, Overrides, Port, Resumes
from hearsay.cli.usage import NEEDS_DASHES, command_after_dashes
from protocol.errors import BadInput


def launch(
    context: typer.Context,
    file: File,
    overrides: Overrides = None,
    out: Out = None,
    compare: Annotated[
        str,
        typer.Option(
            metavar="NAMES",
            help="Baselines to run as well, separated by commas. `isolated`: no communication. `ideal`: no "
            "packet loss, airtime or radio energy. `faultless`: no planned faults. Baselines run "
            "first, each in a working folder of its own.",
        ),
    ] = "",
    insecure: Annotated[
        bool,
        typer.Option(
            "--insecure",
            help="Disable authentication and encryption: any process that reaches the ports can join, read "
            "and forge messages.",
        ),
    ] = False,
    figure: Figure = True,
    as_json: AsJson = False,
    live: Live = False,
    port: Port = None,
    resumes: Resumes = False,
) -> None:
    """Run your own training script, with one copy per device.

    The script calls `hearsay.join`, and its loop decides when the run ends. FILE describes the network:
    devices, graph, radio, codec and method. Settings of the built-in trainer, such as `rounds`, `data.kind`
    and `[privacy]`, are rejected. Each copy writes to logs/device-N.log in the run folder, and device 0 also
    to the terminal. See `hearsay docs scripts`.

    Example: hearsay launch net.toml -- python train.py --epochs 3
    """
    from hearsay.running.foreground import Foreground
    from hearsay.running.request import RunRequest
    from hearsay.running.starting import launch_script

    with report_errors(result_on_stdout=as_json), interruptible() as interrupt:
        command = command_after_dashes(context)
        if command is None:
            raise BadInput(f"{NEEDS_DASHES}, as in hearsay launch experiment.toml -- python train.py")
        request = RunRequest.read(file, overrides or (), out, compare, resumes=resumes, for_script=True)
        launch_script(Foreground(interrupt, as_json, figure, live, port), request, command, insecure=insecure)
