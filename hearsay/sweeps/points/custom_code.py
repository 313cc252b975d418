"""Finds code in custom components with which a continued run may differ from a new one.

It parses the source, since importing it may need torch. In doubt it objects, which only costs time.
"""

import ast
import re
from collections.abc import Iterable, Iterator
from itertools import product
from pathlib import Path

from protocol.components.loader import parsed_sources
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts

_ROUNDS = re.compile(r"(?<!\bself)\.(num_)?rounds\b")
_GENERATOR = re.compile(r"\b(default_rng|RandomState|Random|Generator|count|cycle|iter)\(")
_CHANGING_METHOD = re.compile(r".*[^_]_|(append|extend|pop)(left)?|add|insert|setdefault|step|update")
_VARIABLE = re.compile(r"(?:self\.)?\w+")
_REFERENCE = re.compile(r"([\w.]+)(\[.*\]|\.get\(.*\))?")


def find_objection(experiment: Experiment) -> str:
    """Say why the custom components of devices may not continue to the same bits; empty if they do."""
    for key, name in device_parts(experiment).items():
        sources = list(parsed_sources(name, Path(experiment.folder)))
        if not sources:
            return f"{key} has no source file that shows whether checkpoints keep its state"
        if any(_ROUNDS.search(ast.unparse(source)) for source in sources):
            return f"the code of {key} reads the number of rounds"
        variables = {name for source in sources for name in _assigned(source.body)}  # files import them
        for variable in (variable for source in sources for variable in _unsaved(source, variables)):
            return f"checkpoints may lack {variable}; keep such state in the state_dict of a component"
    return ""


def _unsaved(module: ast.Module, variables: set[str]) -> Iterator[str]:
    """Yield the generators and changing variables of a module, and of its classes without a `state_dict`.

    variables: the global variables of all files of the component.
    """
    functions = [node for node in ast.walk(module) if isinstance(node, ast.FunctionDef)]
    classes = [node for node in ast.walk(module) if isinstance(node, ast.ClassDef)]
    at_import = [*module.body, *(statement for kind in classes for statement in kind.body)]
    shared = {"cls", *variables, *(one.name for one in functions), *(one.name for one in classes)}
    yield from _assigned(at_import, _GENERATOR)
    yield from (one.names[0] for one in ast.walk(module) if isinstance(one, ast.Global | ast.Nonlocal))
    for name in _changed(functions):
        owner, _, attribute = name.partition(".")
        if owner in shared or (owner != "self" and attribute in variables):
            yield name
    for kind in classes:
        methods = {node.name: node for node in kind.body if isinstance(node, ast.FunctionDef)}
        methods.pop("__init__", None)
        for name in (*_changed(methods.values()), *_assigned(ast.walk(kind), _GENERATOR)):
            if "state_dict" not in methods and name.startswith("self."):
                yield name.replace("self", kind.name, 1)


def _assigned(nodes: Iterable[ast.AST], value: re.Pattern[str] | None = None) -> Iterator[str]:
    for node in nodes:
        match node:
            case ast.Assign(targets=[target, *_]) | ast.AnnAssign(target=target):
                if value is None or value.search(ast.unparse(node)):
                    yield from map(_name, getattr(target, "elts", [target]))


def _changed(functions: Iterable[ast.FunctionDef]) -> Iterator[str]:
    """Yield what functions change in place, also through a local name, as after `state = self.state`."""
    for function in functions:
        aliases = list(_aliases(function))
        for name in map(_name, _targets(function)):
            yield name
            yield from (variable for alias, variable in aliases if alias == name.partition(".")[0])


def _targets(function: ast.FunctionDef) -> Iterator[ast.expr]:
    for node in ast.walk(function):
        match node:
            case ast.Attribute(ctx=ast.Store()) | ast.Subscript(ctx=ast.Store()):
                yield node
            case ast.Call(func=ast.Attribute(value=owner, attr=method)) if _CHANGING_METHOD.fullmatch(method):
                yield owner
            case ast.AugAssign(target=target) | ast.keyword(arg="out", value=target):
                yield target


def _aliases(function: ast.FunctionDef) -> Iterator[tuple[str, str]]:
    """Yield local names, each with a variable to which, or to an item of which, it may refer."""
    for node in ast.walk(function):
        match node:
            case ast.Assign(targets=[ast.Name(id=alias)], value=value):
                if reference := _REFERENCE.fullmatch(ast.unparse(value)):
                    yield alias, reference[1]
            case ast.For(target=target, iter=items):
                yield from product(*(_VARIABLE.findall(ast.unparse(one)) for one in (target, items)))


def _name(variable: ast.expr) -> str:
    return ast.unparse(variable).partition("[")[0]
