"""The contents of commands.md, which follow from the help texts."""

import argparse
import re
from collections.abc import Iterator

from typer.core import TyperArgument, TyperCommand, TyperGroup, TyperOption
from typer.main import get_command

from docgen.help_text import as_markdown, bullets
from hearsay.cli.app import app
from node.__main__ import create_parser

INTRODUCTION = """\
# Commands

This page lists every command with its options, as `hearsay COMMAND --help` prints them.
`hearsay --version` prints the installed version, and [Troubleshooting](troubleshooting.md) explains the exit
codes."""
_INTERNAL = {"describe", "check", "fingerprints", "schema", "packet_errors", "survey", "try_gpu"}
_INTERNAL |= {"generate", "predict", "export"}
"""Options of `python -m node` that only the coordinator uses."""


def blocks() -> Iterator[str]:
    """Yield the paragraphs of the page."""
    root = get_command(app)
    assert isinstance(root, TyperGroup)
    commands = list(_commands("hearsay", root))
    panels: dict[str, list[str]] = {}
    for name, _ in commands:
        outermost = root.commands[name.split()[1]]
        assert isinstance(outermost, TyperCommand | TyperGroup)
        panels.setdefault(str(outermost.rich_help_panel), []).append(_link(name))
    yield INTRODUCTION
    yield bullets(f"{panel}: {', '.join(links)}" for panel, links in panels.items())
    for name, command in commands:
        yield from _command(name, command)
    yield from _node_command()


def _commands(name: str, group: TyperGroup) -> Iterator[tuple[str, TyperCommand]]:
    for word in group.list_commands(group.context_class(group)):
        command = group.commands[word]
        if isinstance(command, TyperGroup):
            yield from _commands(f"{name} {word}", command)
        elif isinstance(command, TyperCommand) and not command.hidden:
            yield f"{name} {word}", command


def _link(name: str) -> str:
    return f"[`{name.removeprefix('hearsay ')}`](#{name.replace(' ', '-')})"


def _command(name: str, command: TyperCommand) -> Iterator[str]:
    """Yield the section of a command."""
    _, *arguments = command.collect_usage_pieces(command.context_class(command, info_name=name))
    usage = re.sub("[{}]", "", " ".join([name, *arguments])).replace("......", "...")
    yield f"## {name}"
    if len(arguments) > 1 or "[" in usage:  # a single required argument is evident from the list
        yield f"`{usage}`"
    for paragraph in filter(None, f"{command.help}\n\n{command.epilog or ''}".split("\n\n")):
        yield as_markdown(re.sub(r"^(Example: )([^`]+)$", r"\1`\2`", paragraph))
    for one in command.params:
        if isinstance(one, TyperArgument | TyperOption) and not one.hidden:
            label, text = _parameter(one)
            yield f"**{label}**: {text}"


def _parameter(parameter: TyperArgument | TyperOption) -> tuple[str, str]:
    """Return the name and the description of an argument or an option."""
    value = parameter.metavar or str(parameter.name).upper()
    if isinstance(parameter, TyperArgument):
        name = f"`{value}`"
    else:
        value = "" if parameter.is_flag else f" {value}"
        name = ", ".join(f"`{flag}{value}`" for flag in (*parameter.opts, *parameter.secondary_opts))
    sentences, default = [as_markdown(parameter.help or "")], parameter.default
    if choices := parameter.type_descriptor.choices:
        sentences.append("One of " + ", ".join(f"`{getattr(one, 'value', one)}`" for one in choices) + ".")
    if parameter.required and isinstance(parameter, TyperOption):
        sentences.append("Required.")
    if isinstance(parameter.show_default, str):
        sentences.append(f"Default: {as_markdown(parameter.show_default)}.")
    elif isinstance(parameter, TyperOption) and parameter.secondary_opts:
        sentences.append(f"Default: `{(parameter.opts if default else parameter.secondary_opts)[0]}`.")
    elif parameter.show_default and default is not False and default not in (None, "", (), []):
        sentences.append(f"Default: `{getattr(default, 'value', default)}`.")
    if parameter.envvar:
        sentences.append(f"Environment variable: `{parameter.envvar}`.")
    return name, " ".join(sentences)


def _node_command() -> Iterator[str]:
    parser = create_parser()
    yield "## python -m node"
    yield f"`{parser.prog} --coordinator URL`"
    yield as_markdown(parser.description or "")
    for action in parser._actions:  # argparse has no public list of them
        if action.dest not in ("help", *_INTERNAL) and action.help and action.help != argparse.SUPPRESS:
            text = action.help % vars(action)
            name = f"{action.option_strings[0]} {action.metavar or ''}".strip()
            yield f"**`{name}`**: {as_markdown(f'{text[0].upper()}{text[1:]}.')}"
    yield "`--help` also lists the options through which other commands call it."
