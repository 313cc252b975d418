"""Lists the documented surface: the Python API, commands, settings and result columns.

Each fact begins with a name in backticks. To change or remove the fact, the changelog must mention that name.
To record a release, store its folders first, add those with new columns to `STORED`, and run
with the sources of that release:

    python -m tests.releases.surface > tests/releases/surface-VERSION.json
"""

import json
import re
import sys
import warnings
from pathlib import Path

from typer.main import get_command

import hearsay
from docgen import api, commands
from hearsay.cli.app import app
from node.__main__ import create_parser
from protocol.experiment.files.toml_file import schema
from protocol.host.bundled import DOCS

STORED = (
    ("format10/clients/run", "format10/sweep/interrupted"),  # sampled clients, and tuning
    ("format11/sites/run", "format11/sweep/interrupted"),  # scores of clients, and variants
)
"""Pairs of a run and a sweep. The columns are those of the tables that these folders give."""


def surface():
    """Return the value of each fact."""
    facts = dict([*python_api(), *command_options(), *node_options(), *settings(), *columns()])
    return json.loads(json.dumps(facts, default=str, sort_keys=True))


def broken(recorded, today):
    """Return a line for each recorded fact that no longer holds. Additions break nothing."""
    return [
        f"{fact}: was {was!r}, is {repr(today[fact]) if fact in today else 'gone'}"
        for fact, was in recorded.items()
        if fact not in today or today[fact] != was
    ]


def name_of(fact):
    return fact.split("`")[1]


def mentions(markdown, name):
    """Return whether a text has the whole name in backticks, alone or as in `radio.grid = "fitted"`."""
    code = "\n".join(re.findall(r"`([^`]+)`", markdown))
    return bool(re.search(rf"(?<![\w.-])(hearsay\.)?{re.escape(name)}(?![\w-]|\.\w)", code))


def python_api():
    for name in " ".join(api.SECTIONS.values()).split():
        found = api.find(name)
        yield from signature(name if name in api.RECEIVED else f"hearsay.{name}", found)
        for member in api.members(found):
            yield from signature(f"{name}.{member.name}", member)


def signature(name, found):
    """Yield the facts of an object that griffe has read."""
    yield f"`{name}`", found.kind.value
    parameters = api.parameters(found)
    for position, one in enumerate(parameters):
        place = "keyword" if one.kind.name in ("keyword_only", "var_keyword") else f"position {position}"
        default = "" if one.default is None else f", default {api._value(one.default, found.module)}"
        yield f"`{name}` parameter {one.name}", place + default
    if parameters or found.is_function:
        yield f"`{name}` requires", [one.name for one in parameters if one.required]


def command_options():
    for name, command in commands._commands("hearsay", get_command(app)):
        shown = [one for one in command.params if not one.hidden]
        arguments = [one for one in shown if one.param_type_name == "argument"]
        yield f"`{name}` requires", [one.metavar or one.opts[0] for one in shown if one.required]
        for position, one in enumerate(arguments):
            yield f"`{name}` argument {position}", {"default": one.default, "repeats": one.nargs == -1}
        for one in (one for one in shown if one not in arguments):
            for flag in (*one.opts, *one.secondary_opts):
                yield f"`{flag}` of {name}", {"default": one.default, "repeats": one.multiple}
                for word in one.type_descriptor.choices or ():
                    yield f"`{flag}` of {name} accepts {getattr(word, 'value', word)}", True


def node_options():
    listed = re.findall(r"^\*\*`(--[\w-]+)", "\n".join(commands._node_command()), re.MULTILINE)
    for action in create_parser()._actions:
        for flag in action.option_strings:
            if flag in listed:
                yield f"`{flag}` of python -m node", {"default": action.default}


def settings():
    root = json.loads(schema())
    return settings_of(root, "", root["$defs"])


def settings_of(section, prefix, definitions):
    for name, setting in section["properties"].items():
        reference = setting.get("$ref") or setting.get("items", {}).get("$ref", "")
        if inner := definitions.get(reference.rpartition("/")[2]):
            yield from settings_of(inner, f"{prefix}{name}.", definitions)
        elif name != "options":  # a file has them under their own names
            yield f"`{prefix}{name}` default", setting.get("default")
            yield from ((f"`{prefix}{name}` accepts {word}", True) for word in choices(setting))


def choices(setting):
    """Yield the words that a JSON Schema accepts."""
    yield from setting.get("enum", [setting["const"]] if "const" in setting else [])
    for inner in (*setting.get("anyOf", ()), *setting.get("oneOf", ())):
        yield from choices(inner)
    if "items" in setting:
        yield from choices(setting["items"])


def columns():
    """Yield the fields of summaries and the columns of tables, including the undocumented ones."""
    for folders in STORED:
        for table, names in tables_of(*(Path(__file__).with_name("stored") / one for one in folders)).items():
            yield from ((f"`{name}` of {table}", True) for name in names)


def tables_of(run_folder, sweep_folder):
    run, sweep = hearsay.load(run_folder), hearsay.load_sweep(sweep_folder)
    with warnings.catch_warnings(action="ignore", category=UserWarning):  # of the unfinished points
        means = hearsay.table(sweep.folder, target=0.8)
    return {
        "summary.json": run.summary.model_dump(),
        "Run.rounds": run.rounds,
        "Run.devices": run.devices,
        "Run.links": run.links,
        "Run.clients": run.clients,
        "Sweep.table": sweep.table,
        "hearsay.table": means,
    }


def print_record():
    """Print the facts as JSON, without the columns that no page of the manual names."""
    manual = "\n".join(re.sub(r"(?s)```.*?```", "", page.read_text()) for page in DOCS.glob("*.md"))
    undocumented = {fact for fact, _ in columns() if not mentions(manual, name_of(fact))}
    facts = (one for one in surface().items() if one[0] not in undocumented)
    lines = (f"{json.dumps(fact)}: {json.dumps(value)}" for fact, value in facts)
    sys.stdout.write("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    print_record()
