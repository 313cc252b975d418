"""The `hearsay` command line: registers all commands, in the order of `--help`.

Commands import heavy modules inside their functions in `coordinator/commands`, so that `--help` is quick.
"""

from typing import Annotated

import typer

from coordinator.commands.bench.command import bench
from coordinator.commands.docs import docs
from coordinator.commands.doctor.command import doctor
from coordinator.commands.fleet.approve import approve
from coordinator.commands.fleet.invite import invite
from coordinator.commands.fleet.join import join
from coordinator.commands.fleet.relay import relay
from coordinator.commands.fleet.status import status
from coordinator.commands.init.command import init
from coordinator.commands.launch import launch
from coordinator.commands.link.command import link
from coordinator.commands.plan import plan
from coordinator.commands.render import render
from coordinator.commands.reproduce import reproduce
from coordinator.commands.results.export import export
from coordinator.commands.results.generate import generate
from coordinator.commands.results.plot import plot
from coordinator.commands.results.predict import predict
from coordinator.commands.results.report import report
from coordinator.commands.results.serve import serve
from coordinator.commands.root_group import RootGroup
from coordinator.commands.run import resume, run, stop
from coordinator.commands.schema import schema
from coordinator.commands.script_command import WithScript
from coordinator.commands.sweep import sweep

app = typer.Typer(
    cls=RootGroup,
    help="Decentralized federated learning over a simulated radio, with one process per device.\n\n"
    "To get started, run `hearsay init`, then `hearsay run experiment.toml`. "
    "The command `hearsay docs` prints the manual.",
    rich_markup_mode="markdown",  # reflows paragraphs, and keeps words in square brackets
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)
_RUN, _STUDY, _MODELS = "Run experiments", "Analyse results", "Use trained models"
_DEPLOY, _TOOLS = "Deploy on sites and clusters", "Tools"
app.command(rich_help_panel=_RUN)(init)
app.command(rich_help_panel=_RUN)(plan)
app.command(rich_help_panel=_RUN)(run)
# Extra arguments are accepted, so that a script's command without `--` gets a helpful error.
app.command(cls=WithScript, context_settings={"allow_extra_args": True}, rich_help_panel=_RUN)(launch)
app.command(cls=WithScript, rich_help_panel=_RUN)(sweep)
app.command(rich_help_panel=_RUN)(resume)
app.command(rich_help_panel=_RUN)(stop)
app.command(rich_help_panel=_STUDY)(serve)
app.command(rich_help_panel=_STUDY)(report)
app.command(rich_help_panel=_STUDY)(plot)
app.command(rich_help_panel=_STUDY)(export)
app.command(rich_help_panel=_MODELS)(predict)
app.command(rich_help_panel=_MODELS)(generate)
app.command(rich_help_panel=_DEPLOY)(invite)
app.command(rich_help_panel=_DEPLOY)(join)
app.command(rich_help_panel=_DEPLOY)(relay)
app.command(rich_help_panel=_DEPLOY)(status)
app.command(rich_help_panel=_DEPLOY)(approve)
app.add_typer(render, name="render", rich_help_panel=_DEPLOY)
app.command(rich_help_panel=_TOOLS)(docs)
app.command(rich_help_panel=_TOOLS)(doctor)
app.command(rich_help_panel=_TOOLS)(link)
app.command(rich_help_panel=_TOOLS)(reproduce)
app.command(rich_help_panel=_TOOLS)(schema)
app.add_typer(bench, name="bench", rich_help_panel=_TOOLS)


def _print_version(wanted: bool) -> None:
    if wanted:
        from importlib.metadata import version

        typer.echo(f"hearsay {version('hearsay')}")
        raise typer.Exit


@app.callback()
def main(
    version: Annotated[
        bool,
        typer.Option("--version", help="Print the version and exit.", callback=_print_version, is_eager=True),
    ] = False,
) -> None:
    """Handle the options that precede the command."""
