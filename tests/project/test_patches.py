"""Tests replace only names that exist. An assignment, unlike `monkeypatch`, would create one in silence."""

import ast
import re
from contextlib import suppress
from pathlib import Path
from pkgutil import resolve_name

import torch

from tests.support import ROOT

OURS = ("coordinator", "hearsay", "node", "protocol", "torch")
ASSIGNMENT = re.compile(r"(?<![\w.])(?!self\.)\w+\.[\w.]+(, [\w.]+)* = ")
"""Spares the parser most files."""


def programs(source):
    """Yield the syntax tree of a file, and those of programs in its strings."""
    tree = ast.parse(source)
    yield tree
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant | ast.JoinedStr):
            parts = node.values if isinstance(node, ast.JoinedStr) else [node]
            text = "".join(str(part.value) if isinstance(part, ast.Constant) else "_" for part in parts)
            if "import " in text:
                with suppress(SyntaxError):
                    yield ast.parse(text)


def patched_names(tree):
    """Yield the full name of each attribute of something imported to which a program assigns."""
    imported, targets = {}, []
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom):
            imported |= {one.asname or one.name: f"{node.module}.{one.name}" for one in node.names}
        elif isinstance(node, ast.Import):
            for one in node.names:
                package = one.name.partition(".")[0]
                imported[one.asname or package] = one.name if one.asname else package
        elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
            targets.append(ast.unparse(node).partition("."))
    return (f"{imported[first]}.{rest}" for first, _, rest in targets if first in imported)


def unknown_names(source):
    unknown = []
    for name in (name for tree in programs(source) for name in patched_names(tree)):
        owner, _, attribute = name.rpartition(".")
        if name.partition(".")[0] in OURS and not hasattr(resolve_name(owner), attribute):
            unknown.append(name)
    return unknown


def test_patched_names_exist():
    sources = {file: file.read_text(encoding="utf-8") for file in (ROOT / "tests").rglob("*.py")}
    found = {file.name: unknown_names(text) for file, text in sources.items() if ASSIGNMENT.search(text)}
    # This file adds what only a CUDA build has, so its names must be those that torch declares for one.
    package = Path(torch.__file__).parent
    users = ("_C/__init__.pyi", "cuda/__init__.py", "_dynamo/trace_rules.py")
    declared = "".join((package / name).read_text() for name in users)
    added = [name.rpartition(".")[2] for name in found.pop("bindings.py")]
    assert [name for name in added if not re.search(rf"\b{name}\b", declared)] == []
    assert {name: unknown for name, unknown in found.items() if unknown} == {
        "test_patches.py": ["node.radio.packets.planted"]
    }


PLANTED = "import node.radio.packets; node.radio.packets.planted = node.radio.packets.bring = None"
"""The search must find the first of these names."""
