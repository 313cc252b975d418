"""Lists what programs of users rely on: names, signatures, flags, keys, defaults and columns.

To record a release, run this with the Python of its checkout, from its root, and name a sweep over seed:

    .venv/bin/python tests/releases/surface.py SWEEP_DIR > tests/releases/COMMIT.json

Classes are found by their names, since modules move between releases.
"""

import argparse
import dataclasses
import inspect
import json
import re
import sys
import tomllib
from importlib import import_module
from pathlib import Path
from typing import Literal, get_args, get_origin
from unittest.mock import patch

import typer
from pydantic import BaseModel, TypeAdapter

import coordinator
from hearsay.cli.app import app
from node.__main__ import main as node_main

ROOT = Path(coordinator.__file__).parents[1]
PACKAGES = ("protocol", "coordinator", "node", "hearsay")
OUTPUTS = {
    "summary": ("Summary", "coordinator"),
    "plan": ("Plan", "hearsay/planning"),
    "sweep": ("SweepRecord", "hearsay/sweeps"),
    "doctor": ("Diagnosis", "hearsay/cli"),
    "link": ("LinkPoint", "hearsay/cli"),
    "bench": ("BenchRecord", "hearsay/cli/bench"),
    "bench-compare": ("Comparison", "hearsay/cli/bench"),
    "describe": ("Description", "protocol"),
    "survey": ("Survey", "protocol"),
    "events": ("Event", "coordinator"),
}
"""JSON that commands print or write -> its type, and the folder in which that is defined."""
RECEIVED = ("GossipStep", "Answers", "Heard")
"""Classes that custom methods receive, and that `hearsay` does not export."""
LIMITS = {
    "minimum": "at least",
    "exclusiveMinimum": "above",
    "maximum": "at most",
    "exclusiveMaximum": "below",
}
NOT_RECORDED = ("make ", "program benchmarks/")
"""Tools of developers. Those in the records up to release 0.8 must stay, but later ones may be deleted."""


def surface(sweep):
    """Return all facts, by name."""
    facts = [*keys(), *flags(), *node_flags(), *outputs(), *checkout()]
    if (ROOT / "hearsay").is_dir():
        facts += [*python_names(), *columns(sweep)]
    return json.loads(json.dumps(dict(sorted(facts, key=lambda fact: fact[0])), default=str))


def broken(recorded, today):
    """Return a line for each recorded fact that holds no more. Additions and wider ranges break nothing."""
    return [
        f"{name}: was {was!r}, is {repr(today[name]) if name in today else 'gone'}"
        for name, was in recorded.items()
        if not _holds(name, was, today)
    ]


def _holds(name, was, today):
    if name.endswith((" at least", " above")):
        return today.get(name, was) <= was
    if name.endswith((" at most", " below")):
        return today.get(name, was) >= was
    if name.endswith(" requires"):
        return name in today and set(today[name]) <= set(was)
    return name in today and today[name] == was


def keys():
    schema = _defined("Experiment", "protocol").model_json_schema()
    for key, one in _walk(schema, schema):
        if "default" in one and not isinstance(one["default"], dict):
            yield f"key {key} default", "inf" if one["default"] == float("inf") else one["default"]
        if key and "type" in one:
            yield f"key {key} takes {one['type']}", True
        yield from ((f"key {key} = {word}", True) for word in _words(one))
        yield from ((f"key {key} {text}", one[limit]) for limit, text in LIMITS.items() if limit in one)


def outputs():
    for name, place in OUTPUTS.items():
        yield from fields(name, TypeAdapter(_defined(*place)))


def fields(name, adapter):
    schema = adapter.json_schema(mode="serialization")
    for key, one in _walk(schema, schema):
        if key and one.get("type", "null") != "null":
            yield f"json {name} {key} is {one['type']}", True
        yield from ((f"json {name} {key} = {word}", True) for word in _words(one))


def _words(schema):
    return [word for word in schema.get("enum", [schema.get("const")]) if isinstance(word, str)]


def _walk(schema, root, key="", within=()):
    """Yield every part of a JSON Schema with its dotted key; an event has its kind in front."""
    yield key, schema
    if (name := schema.get("$ref")) and name not in within:
        yield from _walk(root["$defs"][name.rpartition("/")[2]], root, key, (*within, name))
    for one in (*schema.get("anyOf", ()), *schema.get("oneOf", ())):
        yield from _walk(one, root, key, within)
    for one in (schema.get("items"), schema.get("additionalProperties"), *schema.get("prefixItems", ())):
        if isinstance(one, dict):
            yield from _walk(one, root, f"{key}[]", within)
    properties = schema.get("properties", {})
    key = key or properties.get("kind", {}).get("const", "")
    for name, one in properties.items():
        yield from _walk(one, root, f"{key}.{name}".lstrip("."), within)


def _defined(name, folder):
    pattern = re.compile(rf"^(class {name}[(:]|{name}(: TypeAlias)? = )", re.MULTILINE)
    (file,) = (file for file in ROOT.glob(f"{folder}/**/*.py") if pattern.search(file.read_text()))
    return getattr(import_module(".".join(file.relative_to(ROOT).with_suffix("").parts)), name)


def flags(command=None, name="command hearsay"):
    command = command or typer.main.get_command(app)
    arguments = [one for one in command.params if one.param_type_name == "argument"]
    required = []
    for one in command.params:
        names = [f"argument {arguments.index(one)}"] if one in arguments else one.opts + one.secondary_opts
        required += names[:1] * one.required
        choices = _words_of(inspect.signature(command.callback).parameters[one.name].annotation)
        for flag in names:
            many = one.multiple or one.nargs == -1
            yield f"{name} {flag}", "switch" if getattr(one, "is_flag", False) else "value"
            yield from [(f"{name} {flag} repeats", True)] * many
            yield from [(f"{name} {flag} default", one.default)] * (not one.required)
            yield from ((f"{name} {flag} = {word}", True) for word in choices)
    yield f"{name} requires", required
    for word, inner in getattr(command, "commands", {}).items():
        yield from flags(inner, f"{name} {word}")


def _words_of(annotation):
    if get_origin(annotation) is Literal:
        return get_args(annotation)
    return [word for inner in get_args(annotation) for word in _words_of(inner)]


def node_flags():
    with patch.object(argparse.ArgumentParser, "parse_args", autospec=True, side_effect=EOFError) as parse:
        try:
            node_main([])
        except EOFError:
            actions = parse.call_args.args[0]._actions
    yield "command node requires", [one.dest for one in actions if one.required]
    for one in actions:
        for flag in one.option_strings:
            yield f"command node {flag}", "switch" if one.nargs == 0 else "value"
            yield f"command node {flag} default", one.default


def python_names():
    hearsay, testing = import_module("hearsay"), import_module("hearsay.testing")
    for name in hearsay.__all__:
        yield from _described(f"python hearsay.{name}", getattr(hearsay, name))
    for name, one in vars(testing).items():
        if name.startswith("check_"):
            yield from _described(f"python hearsay.testing.{name}", one)
    for name in RECEIVED:  # users never construct them, so only their members count
        facts = _described(f"python {name}", _defined(name, "node/aggregation"))
        yield from (fact for fact in facts if fact[0].startswith(f"python {name}."))


def _described(name, thing):
    yield name, "callable" if callable(thing) else "attribute"
    if inspect.isfunction(thing) or inspect.ismethod(thing):
        yield from signature(name, thing)
    if not inspect.isclass(thing):
        return
    own = [one for one in thing.__mro__ if one.__module__.partition(".")[0] in PACKAGES]
    members = {member for one in own for member in vars(one)} - set(dir(BaseModel))
    if inspect.isfunction(thing.__init__) and not issubclass(thing, BaseModel):
        yield from signature(name, thing)
        members |= set() if dataclasses.is_dataclass(thing) else _assigned(thing.__init__)
    members |= set(getattr(thing, "__dataclass_fields__", ()))
    yield f"{name} subclass requires", sorted(getattr(thing, "__abstractmethods__", ()))
    for member in members:
        if not member.startswith("_"):
            yield from _described(f"{name}.{member}", getattr(thing, member, None))


def _assigned(function):
    return set(re.findall(r"self\.(\w+)(?::[^=\n]+)? = ", inspect.getsource(function)))


def signature(name, function):
    parameters = inspect.signature(function).parameters.values()
    named = [one for one in parameters if one.kind not in (one.VAR_KEYWORD, one.VAR_POSITIONAL)]
    yield f"{name} requires", [one.name for one in named if one.default is one.empty]
    for position, one in enumerate(parameters):
        if one.kind is not one.POSITIONAL_ONLY:
            yield f"{name}({one.name})", True
        if one.kind in (one.POSITIONAL_ONLY, one.POSITIONAL_OR_KEYWORD):
            yield f"{name}({one.name}) position", position
        if one.default is not one.empty:
            yield f"{name}({one.name}) default", repr(one.default)


def columns(folder):
    sweep = import_module("hearsay").load_sweep(folder)
    yield from ((f"column Sweep.table {column}", True) for column in sweep.table)
    for one in (sweep, sweep.runs[0]):
        for table in ("rounds", "devices", "links"):
            yield from ((f"column {type(one).__name__}.{table} {name}", True) for name in getattr(one, table))


def checkout():
    """Yield make targets, extras, variables, experiment files, and programs that the manual names."""

    def found(pattern, *globs):
        texts = (file.read_text() for glob in globs for file in ROOT.glob(glob))
        return {name for text in texts for name in re.findall(pattern, text, re.MULTILINE)}

    def is_program(file):
        return '\nif __name__ == "' in file.read_text()

    files = [file for folder in ("experiments", "examples") for file in ROOT.glob(f"{folder}/**/*.toml")]
    modules = [*ROOT.glob("benchmarks/*.py"), *ROOT.glob("node/**/*.py")]
    programs = [file.relative_to(ROOT) for file in modules if is_program(file)]
    # `python -m benchmarks.NAME` also finds these.
    programs += [
        f"benchmarks/{file.name}" for file in ROOT.glob("benchmarks/support/*.py") if is_program(file)
    ]
    named = {
        "make": found(r"^([a-z-]+):", "Makefile"),
        "extra": tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"],
        "compose": found(r"\$\{([A-Z_]+)", "docker/*.yaml") | found(r"^ARG (\w+)", "docker/Dockerfile"),
        "variable": found(r'"(HEARSAY_(?!TEST)[A-Z_]+)"', *(f"{one}/**/*.py" for one in PACKAGES)),
        "file": [file.relative_to(ROOT) for file in files],
        "program": programs,
    }
    yield from ((f"{kind} {name}", True) for kind, names in named.items() for name in names)


if __name__ == "__main__":
    recorded = (fact for fact in surface(sys.argv[1]).items() if not fact[0].startswith(NOT_RECORDED))
    lines = (f"{json.dumps(name)}: {json.dumps(value)}" for name, value in recorded)
    sys.stdout.write("{\n" + ",\n".join(lines) + "\n}\n")
