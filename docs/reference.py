"""Generates settings.md, combinations.md and commands.md from the code: `python -m docs.reference`."""

import argparse
import json
import re
from collections.abc import Iterable, Iterator, Sequence
from html import escape
from pathlib import Path
from typing import Any, TypeAlias

from typer.core import TyperArgument, TyperCommand, TyperGroup, TyperOption
from typer.main import get_command

from coordinator.cli import app
from docs import combinations
from node.__main__ import create_parser
from protocol.experiment.base.custom_component import OWN
from protocol.experiment.files.toml_file import schema

DOCS = Path(__file__).parent
COMMAND = "python -m docs.reference"
Schema: TypeAlias = dict[str, Any]

SETTINGS_INTRODUCTION = f"""\
# Settings

This page lists every setting of an [experiment file](experiment.md). The setting `radio.snr_db` is written as
`snr_db` in the section `[radio]`, or as `--set radio.snr_db=10` on the command line.

- The name of a quantity ends in its unit. `_air_s` is simulated time and `_wall_s` is wall-clock time, both
  in seconds.
- "Applies if" names the values of other settings that a setting or a section needs to have an effect. These
  settings must apply, too. A name without a dot is in the same section.
- [Supported combinations](combinations.md) lists the settings that exclude each other.
- `{OWN}` names a [custom component](components.md), whose options are written in the same section.
- A setting marked *per device* takes one number for all devices, a list with one number for each device, or
  a range `{{ low = 1, high = 2 }}`, from which each device draws its number uniformly.
"""
COMMANDS_INTRODUCTION = """\
# Commands

This page lists every command with its options, as `hearsay COMMAND --help` prints them. `hearsay --version`
prints the installed version. [Troubleshooting](troubleshooting.md#exit-codes) explains the exit codes.
"""
_SIGNS = {"minimum": "≥", "exclusiveMinimum": ">", "maximum": "≤", "exclusiveMaximum": "<"}


def pages() -> dict[Path, str]:
    """Return the text of each generated page."""
    mark = f"<!-- Generated from the code by `{COMMAND}`. Do not edit. -->\n"
    found = json.loads(schema())
    blocks = {
        "settings.md": [mark, SETTINGS_INTRODUCTION, *_section("", found, found["$defs"])],
        "combinations.md": [
            mark,
            combinations.INTRODUCTION,
            _table(("Feature", *combinations.MODES), combinations.overview()),
            combinations.REQUIREMENTS,
            _table(("Requirement (reason)", "Needed by", "Not met with"), combinations.requirements()),
        ],
        "commands.md": [mark, COMMANDS_INTRODUCTION, *_commands(), *_node_command()],
    }
    return {DOCS / name: "\n".join(parts) for name, parts in blocks.items()}


def _section(name: str, section: Schema, definitions: Schema, note: str = "") -> Iterator[str]:
    """Yield the heading and the table of a section, followed by its subsections."""
    rows, subsections = [], []
    for inner, setting in section["properties"].items():
        dotted = f"{name}.{inner}".lstrip(".")
        reference = setting.get("$ref") or setting.get("items", {}).get("$ref", "")
        if definition := definitions.get(reference.rpartition("/")[2]):
            subsections.append((dotted, definition, definitions, setting.get("description", "")))
        elif inner != "options":  # a file has them under their own names
            default = "required" if inner in section.get("required", ()) else _default(setting)
            rows.append((f"`{dotted}`", default, _values(setting), _markdown(setting["description"])))
    yield f"## {name or 'Top level'}\n"
    yield (
        _markdown(
            f"{section['description']} {note}"
            if name
            else "These settings precede the first section of the file."
        )
        + "\n"
    )
    yield _table(("Setting", "Default", "Values", "Description"), rows)
    for subsection in subsections:
        yield from _section(*subsection)


def _default(setting: Schema) -> str:
    value = setting.get("default")
    if value is None:
        return "not set"
    if isinstance(value, float):
        return f"`{_number(value)}`"
    return "`inf`" if value == "inf" else f"`{json.dumps(value)}`"


def _values(setting: Schema) -> str:
    """Describe the values that a setting accepts."""
    if options := setting.get("oneOf") or setting.get("anyOf"):
        if any("$ref" in option for option in options):  # a number, a list or a range
            return ", ".join([f"{_values(options[0])} *per device*", *map(_values, options[3:])])
        return ", ".join(_values(option) for option in options if option.get("type") != "null")
    if choices := [setting["const"]] if "const" in setting else setting.get("enum"):
        return ", ".join(f"`{choice}`" for choice in choices)
    match setting["type"]:
        case "integer" | "number" as kind:
            limits = [
                f"{sign}&nbsp;{_number(setting[key])}" for key, sign in _SIGNS.items() if key in setting
            ]
            return f"{kind} {' and '.join(limits)}".strip()
        case "boolean":
            return "`true`, `false`"
        case "array" if "prefixItems" in setting:
            return f"list of {len(setting['prefixItems'])}: {_values(setting['prefixItems'][0])}"
        case "array" if "$ref" in setting["items"]:
            return "tables"
        case "array":
            return f"{'non-empty list' if setting.get('minItems') else 'list'}: {_values(setting['items'])}"
    pattern = setting.get("pattern", "")
    return f"`{OWN}`" if ":" in pattern else "`FILE.toml`" if "toml" in pattern else "string"


def _number(value: float) -> str:
    """Format a number without rounding it, with an exponent if it is long."""
    if isinstance(value, int):
        return f"2^{value.bit_length() - 1}" if value > 10**9 and value.bit_count() == 1 else f"{value:,}"
    short = re.sub(r"e\+?(-?)0*", r"e\1", f"{value:g}")
    return short if float(short) == value else str(value)


def _commands() -> Iterator[str]:
    """Yield an overview of the commands, and a section for each."""
    root = get_command(app)
    assert isinstance(root, TyperGroup)
    commands = dict(_subcommands("hearsay", root))
    summaries = {name: (command.help or "").partition("\n\n")[0] for name, command in commands.items()}
    yield _table(
        ("Command", "Purpose"),
        [(f"[`{name}`](#{name.replace(' ', '-')})", _markdown(text)) for name, text in summaries.items()],
    )
    for name, command in commands.items():
        context = command.context_class(command, info_name=name)
        usage = " ".join([name, *command.collect_usage_pieces(context)])
        usage = re.sub("[{}]", "", usage).replace("......", "...")
        yield f"## {name}\n\n```text\n{usage}\n```\n"
        for paragraph in filter(None, f"{command.help}\n\n{command.epilog or ''}".split("\n\n")):
            yield _markdown(re.sub(r"^(Example: )([^`]+)$", r"\1`\2`", paragraph)) + "\n"
        shown = [
            one for one in command.params if isinstance(one, TyperArgument | TyperOption) and not one.hidden
        ]
        if shown:
            yield _table(("Argument or option", "Description"), map(_parameter, shown))


def _subcommands(name: str, group: TyperGroup) -> Iterator[tuple[str, TyperCommand | TyperGroup]]:
    for word in group.list_commands(group.context_class(group)):
        command = group.commands[word]
        if isinstance(command, TyperCommand | TyperGroup) and not command.hidden:
            yield f"{name} {word}", command
        if isinstance(command, TyperGroup):
            yield from _subcommands(f"{name} {word}", command)


def _parameter(parameter: TyperArgument | TyperOption) -> tuple[str, str]:
    """Return the two cells that describe an argument or an option."""
    if isinstance(parameter, TyperArgument):
        name = f"`{parameter.metavar or str(parameter.name).upper()}`"
    else:
        value = "" if parameter.is_flag else f" {parameter.metavar or str(parameter.name).upper()}"
        name = ", ".join(f"`{flag}{value}`" for flag in (*parameter.opts, *parameter.secondary_opts))
    sentences, default = [_markdown(parameter.help or "")], parameter.default
    if choices := parameter.type_descriptor.choices:
        sentences.append("One of " + ", ".join(f"`{getattr(one, 'value', one)}`" for one in choices) + ".")
    if parameter.required and isinstance(parameter, TyperOption):
        sentences.append("Required.")
    if isinstance(parameter.show_default, str):
        sentences.append(f"Default: {_markdown(parameter.show_default)}.")
    elif isinstance(parameter, TyperOption) and parameter.secondary_opts:
        sentences.append(f"Default: `{(parameter.opts if default else parameter.secondary_opts)[0]}`.")
    elif parameter.show_default and default is not False and default not in (None, "", (), []):
        sentences.append(f"Default: `{getattr(default, 'value', default)}`.")
    if parameter.envvar:
        sentences.append(f"Environment variable: `{parameter.envvar}`.")
    return name, " ".join(sentences)


def _node_command() -> Iterator[str]:
    parser = create_parser()
    yield f"## python -m node\n\n```text\n{parser.prog} --coordinator URL [OPTIONS]\n```\n"
    yield _markdown(parser.description or "") + "\n"
    rows = []
    for action in parser._actions:  # argparse has no public list of them
        if action.dest != "help" and action.help and action.help != argparse.SUPPRESS:
            text = action.help % vars(action)
            name = f"{action.option_strings[0]} {action.metavar or ''}".strip()
            rows.append((f"`{name}`", _markdown(f"{text[0].upper()}{text[1:]}.")))
    yield _table(("Option", "Description"), rows)


def _markdown(text: str) -> str:
    """Convert a help text to one line of Markdown: only backticks are markup, and pages become links."""
    pieces = " ".join(text.split()).split("`")
    for number in range(0, len(pieces), 2):
        plain = re.sub(r"([*\[\]|])", r"\\\1", pieces[number]).replace("<", "&lt;")
        plain = re.sub(r"(?<![\w-])--[a-z][a-z-]*", r"`\g<0>`", plain)
        pieces[number] = re.sub(r"docs/([\w/-]+\.md)", r"[\1](\1)", plain)
    return "`".join(pieces)


def _table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(map(_cell, row))} |\n" for row in (head, ["---"] * len(head), *rows))


def _cell(text: str) -> str:
    """Write code that contains a bar as HTML: GitHub and MkDocs escape it differently in a table."""

    def as_html(code: re.Match[str]) -> str:
        return f"<code>{escape(code[1]).replace('|', '&#124;')}</code>" if "|" in code[1] else code[0]

    return re.sub("`(.+?)`", as_html, text)


if __name__ == "__main__":
    for path, page in pages().items():
        path.write_text(page, encoding="utf-8")
