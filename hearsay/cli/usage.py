"""Remedies for command lines that the parser refuses, such as those of torchrun and Flower."""

import shlex
from collections.abc import Sequence
from itertools import takewhile
from typing import Any

import typer
from typer.core import TyperCommand

from hearsay.cli.exits import report_errors
from protocol.errors import BadInput

UsageError: Any = typer.BadParameter.__base__
"""The base class of the parser's errors; typer does not export it."""

_COMMANDS = {
    "train simulate start fit": "hearsay run experiment.toml",
    "new create": "hearsay init",
    "help": "hearsay --help, or hearsay docs",
    "version": "hearsay --version",
    "dashboard ui ls list": "hearsay serve runs",
    "benchmark": "hearsay bench",
    "eval evaluate": "hearsay report or hearsay predict",
}
"""Commands of other tools -> what to use here."""
_OPTIONS = {
    "config config_file file experiment": "name the experiment file without an option",
    "run_config override": "use --set KEY=VALUE, once for each setting",
    "dry_run": "hearsay plan checks an experiment and predicts its cost",
    "verbose debug log_level": "each device has a log in the run folder, and --live shows the dashboard",
    "seeds": "use hearsay sweep FILE seed=1:3",
    "device gpu gpus num_gpus cuda": 'use --set resources.gpus=all, none, or "resources.gpus=[0, 1]"',
    "nnodes node_rank master_addr master_port rdzv_endpoint rdzv_backend standalone": "for several hosts, "
    "or to start a script with torchrun itself, see `hearsay docs scripts`",
}
"""Options of other tools -> remedy."""


class WithSettings(TyperCommand):
    """A command that reads an experiment, and recognises settings that are not written as --set KEY=VALUE."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ANN401  # typer hides the type
        """Parse the arguments; end with one line if a mistake has a known remedy."""
        try:
            return super().parse_args(ctx, list(args))
        except UsageError as error:
            if line := self._explain(ctx, args, error):
                refuse(line)
            raise

    def _explain(self, ctx: Any, args: list[str], error: Exception) -> str:  # noqa: ANN401
        if option := getattr(error, "option_name", ""):
            is_known = any(option in one.opts for one in self.get_params(ctx))
            remedy = "" if is_known else _remedy_for_option(option, args)
            return remedy and f"{option}: no such option; {remedy}"
        if isinstance(error, typer.BadParameter):
            return ""
        _, surplus, _ = self.make_parser(ctx).parse_args(list(args))
        remedy = _remedy_for_surplus(surplus, args) if surplus else ""
        return remedy and f"{shlex.join(surplus)}: not expected here; {remedy}"


def refuse(line: str) -> None:
    """End the command as for any other bad input."""
    with report_errors():
        raise BadInput(line)


def remedy_for_command(word: str) -> str:
    """Return what to use in place of an unknown command; empty if that is not known."""
    from protocol.experiment.files.finding import script_in_place_of_experiment

    if word.endswith(".py"):
        return script_in_place_of_experiment(word)
    if word.endswith(".toml"):
        return f"use hearsay run {shlex.quote(word)}"
    return next((f"use {command}" for words, command in _COMMANDS.items() if word in words.split()), "")


def _remedy_for_option(option: str, args: Sequence[str]) -> str:
    from protocol.experiment.files.suggestions import value_settings_called

    name = option.lstrip("-").replace("-", "_")
    if remedy := next((remedy for names, remedy in _OPTIONS.items() if name in names.split()), ""):
        return remedy
    keys = value_settings_called(name)
    if not keys:
        return ""
    value = _value_of(option, args)
    return "use " + " or ".join(f"--set {shlex.quote(f'{key}={value}')}" for key in keys)


def _value_of(option: str, args: Sequence[str]) -> str:
    """Return the value that follows an option, or a placeholder."""
    for word, following in zip(args, [*args[1:], "--"], strict=True):
        if word.startswith(f"{option}="):
            return word.partition("=")[2]
        if word == option and not following.startswith("--"):
            return following
    return "VALUE"


def _remedy_for_surplus(surplus: Sequence[str], args: Sequence[str]) -> str:
    if any(word.endswith(".py") for word in surplus):
        return f"start a script with hearsay launch FILE -- {script_command(surplus)}"
    if all("=" in word for word in surplus):
        return "each setting needs its own --set: " + " ".join(f"--set {shlex.quote(w)}" for w in surplus)
    before = list(takewhile(lambda word: word != surplus[0], args))
    if before[-2:-1] == ["--set"] and "=" not in before[-1]:
        return f"write --set {shlex.quote(f'{before[-1]}={surplus[-1]}')}"
    if "--set" in before:
        return 'quote a value that has spaces, as in --set "model.hidden=[64, 64]"'
    return ""


def script_command(words: Sequence[str]) -> str:
    """Return the command that starts a script, with `python` in front if the words begin with its file."""
    return shlex.join(["python", *words] if words[0].endswith(".py") else words)
