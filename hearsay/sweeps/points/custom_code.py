"""Finds code in custom components with which a continued run may differ from a new one.

It parses the source, since importing it may need torch. In doubt it objects, which only costs time.
"""

import ast
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from protocol.components.loader import parsed_sources
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts

_ROUNDS = re.compile(r"(?<!\bself)\.(num_)?rounds\b")
_GENERATOR = re.compile(r"\b(default_rng|RandomState|Random|Generator|count|cycle|iter)\(")
_CHANGING_METHOD = re.compile(r".*[^_]_|(append|extend|pop)(left)?|add|insert|setdefault|step|update")


def find_objection(experiment: Experiment) -> str:
    """Say why the custom components of devices may not continue to the same bits; empty if they do."""
    for key, name in device_parts(experiment).items():
        sources = list(parsed_sources(name, Path(experiment.folder)))
        if not sources:
            return f"{key} has no source file that shows whether checkpoints keep its state"
        if any(_ROUNDS.search(ast.unparse(source)) for source in sources):
            return f"the code of {key} reads the number of rounds"
        for variable in (variable for source in sources for variable in _unsaved(source)):
            return f"checkpoints may lack {variable}; keep such state in the state_dict of a component"
    return ""


def _unsaved(module: ast.Module) -> Iterator[str]:
    """Yield the generators and changing variables of a module, and of its classes without a `state_dict`."""
    functions = [node for node in ast.walk(module) if isinstance(node, ast.FunctionDef)]
    classes = [node for node in ast.walk(module) if isinstance(node, ast.ClassDef)]
    at_import = [*module.body, *(statement for kind in classes for statement in kind.body)]
    shared = {
        "cls",
        *_assigned(module.body),
        *(one.name for one in functions),
        *(one.name for one in classes),
    }
    yield from _assigned(at_import, _GENERATOR)
    yield from (one.names[0] for one in ast.walk(module) if isinstance(one, ast.Global | ast.Nonlocal))
    yield from (name for name in _changed(functions) if name.partition(".")[0] in shared)
    for kind in classes:
        methods = {node.name: node for node in kind.body if isinstance(node, ast.FunctionDef)}
        methods.pop("__init__", None)
        for name in (*_changed(methods.values()), *_assigned(ast.walk(kind), _GENERATOR)):
            # The inherited state_dict of a method has its bias.
            if "state_dict" not in methods and name.startswith("self.") and name != "self.bias":
                yield name.replace("self", kind.name, 1)


def _assigned(nodes: Iterable[ast.AST], value: re.Pattern[str] | None = None) -> Iterator[str]:
    for node in nodes:
        match node:
            case ast.Assign(targets=[target, *_]) | ast.AnnAssign(target=target):
                if value is None or value.search(ast.unparse(node)):
                    yield from map(_name, getattr(target, "elts", [target]))


def _changed(functions: Iterable[ast.FunctionDef]) -> Iterator[str]:
    for node in (node for function in functions for node in ast.walk(function)):
        match node:
            case ast.Attribute(ctx=ast.Store()) | ast.Subscript(ctx=ast.Store()):
                yield _name(node)
            case ast.Call(func=ast.Attribute(value=owner, attr=method)) if _CHANGING_METHOD.fullmatch(method):
                yield _name(owner)


def _name(variable: ast.expr) -> str:
    return ast.unparse(variable).partition("[")[0]
