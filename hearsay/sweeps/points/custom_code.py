"""Finds what would make a continued run differ from a new one in the code of custom components.

It parses the source, since importing it may need torch. A variable counts as state if it gets a value at the
import or in a constructor, and either is a random generator or is changed by another function.
"""

import ast
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from protocol.components.loader import parsed_sources
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts

_ROUNDS = re.compile(r"(?<!\bself)\.(num_|planned_)?rounds\b")
_GENERATOR = re.compile(r"\b(default_rng|RandomState|Random|Generator|count|cycle)\(")
_CHANGING_METHOD = re.compile(r".*[^_]_|append|appendleft|extend|insert|update|setdefault|pop")
_OF_SAVED_CLASSES = {"state_dict", "forward", "step", "__getitem__"}
"""Methods of classes that save their state, as models and optimisers do, or that only cache data."""


def find_unsaved_state(experiment: Experiment) -> str:
    """Name a variable that custom components keep between rounds outside checkpoints; empty if none."""
    return next((variable for source in _sources(experiment) for variable in _unsaved(source)), "")


def reads_rounds(experiment: Experiment) -> bool:
    """Say whether custom components read the length of the run, as in `step.experiment.rounds`."""
    return any(_ROUNDS.search(ast.unparse(source)) for source in _sources(experiment))


def _sources(experiment: Experiment) -> Iterator[ast.Module]:
    for name in device_parts(experiment).values():
        yield from parsed_sources(name, Path(experiment.folder))


def _unsaved(module: ast.Module) -> Iterator[str]:
    functions = [node for node in ast.walk(module) if isinstance(node, ast.FunctionDef)]
    yield from (f"the global variable {name}" for name in _state(module.body, functions))
    for kind in (node for node in ast.walk(module) if isinstance(node, ast.ClassDef)):
        methods = {node.name: node for node in kind.body if isinstance(node, ast.FunctionDef)}
        if _OF_SAVED_CLASSES.isdisjoint(methods):
            constructor = methods.pop("__init__", kind)
            names = _state([*kind.body, *constructor.body], list(methods.values()), owner="self.")
            yield from (f"{kind.name}.{name}" for name in names)


def _state(
    initial: Sequence[ast.stmt], functions: Sequence[ast.FunctionDef], owner: str = ""
) -> Iterator[str]:
    """Yield the variables that the initial statements create, and that the functions may change.

    owner: the prefix with which the functions name these variables.
    """
    changed = {name for function in functions for node in ast.walk(function) for name in _changed_by(node)}
    for statement in initial:
        match statement:
            case ast.Assign(targets=[target, *_]) | ast.AnnAssign(target=target):
                for variable in getattr(target, "elts", [target]):
                    name = _name(variable).removeprefix(owner)
                    if owner + name in changed or _GENERATOR.search(ast.unparse(statement)):
                        yield name


def _changed_by(node: ast.AST) -> Sequence[str]:
    match node:
        case ast.Global():
            return node.names
        case ast.Attribute(ctx=ast.Store(), value=ast.Name(id="self")):
            return [_name(node)]
        case ast.Attribute(ctx=ast.Store()) | ast.Subscript(ctx=ast.Store()):
            return [_name(node.value)]
        case ast.Call(func=ast.Attribute(value=owner, attr=method)) if _CHANGING_METHOD.fullmatch(method):
            return [_name(owner)]
    return []


def _name(variable: ast.expr) -> str:
    return ast.unparse(variable).partition("[")[0]
