"""`hearsay launch`: runs an experiment whose devices are copies of the user's own script."""

import sys
from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.options import AsJson, Figure, File, Overrides
from hearsay.cli.run import NEEDS_OUT, Live, Out, Resumes, print_outcome, serving_page
from hearsay.cli.script_command import NEEDS_DASHES, command_after_dashes
from hearsay.cli.serve import Port
from hearsay.cli.usage import parse_baselines, script_command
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
    from coordinator.control.interrupt import Interrupt
    from coordinator.launch.scripts.launcher import ScriptLauncher
    from coordinator.launch.scripts.user_script import UserScript
    from coordinator.run import run_and_compare
    from hearsay.terminal.console import open_console
    from hearsay.terminal.live_view import LiveView
    from protocol.experiment.files.toml_file import load_for_script
    from protocol.stored.begun import as_begun

    console = open_console(stderr=as_json)
    with report_errors(result_on_stdout=as_json):
        command = command_after_dashes(context)
        if command is None or context.args:
            raise BadInput(_explain_missing_dashes(file, context.args))
        if resumes and out is None:
            raise BadInput(NEEDS_OUT)
        experiment = load_for_script(as_begun(file, out if resumes else None), overrides or ())
        baselines = parse_baselines(compare, file, overrides or (), command)
        launcher = ScriptLauncher(
            UserScript.of(command), insecure, terminal=lambda: sys.stderr if as_json else sys.stdout
        )
        with (
            Interrupt.caught() as interrupt,
            serving_page(out or Path("runs"), console, live=live, port=port),
        ):
            summary = run_and_compare(
                experiment,
                out,
                baselines,
                watch=lambda title, variant: LiveView(console, variant, title),
                interrupt=interrupt,
                launcher=launcher,
                resumes=resumes,
                draws=figure,
            )
    print_outcome(console, interrupt, summary, out or launcher.reserved, as_json=as_json, launcher=launcher)
    with report_errors(result_on_stdout=as_json):
        launcher.require_success()


def _explain_missing_dashes(file: Path, surplus: list[str]) -> str:
    """Return the remedy for a command line that lacks `--`, and perhaps also the experiment."""
    from protocol.experiment.files.finding import script_in_place_of_experiment

    scripts = [word for word in (str(file), *surplus) if word.endswith(".py")]
    if scripts and (file.suffix == ".py" or file.name.startswith("python")) and file.suffix != ".toml":
        return f"{file}: is not an experiment; {script_in_place_of_experiment(scripts[0])}"
    if surplus and all("=" in word for word in surplus):
        return f"{surplus[0]}: each setting needs its own --set, and {NEEDS_DASHES}"
    return f"{NEEDS_DASHES}: hearsay launch {file} -- {script_command(surplus or ['train.py'])}"
