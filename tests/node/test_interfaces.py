"""A device has one life cycle, which works with any implementation of its interfaces."""

import ast
import re

import pytest

from tests.support import ROOT

SOURCES = {
    file.relative_to(ROOT).as_posix(): file.read_text(encoding="utf-8")
    for package in ("node", "hearsay")
    for file in (ROOT / package).rglob("*.py")
}


def with_subclasses(names):
    classes = re.findall(r"class (\w+)\(([^)]*)\)", "".join(SOURCES.values()))
    while new := {name for name, bases in classes if names & set(re.findall(r"\w+", bases))} - names:
        names = names | new
    return names


def nodes_of_files_with(names):
    for file, text in SOURCES.items():
        if any(name in text for name in names):
            yield from ((file, node) for node in ast.walk(ast.parse(text)))


def test_no_type_test_reaches_past_an_interface():
    hidden = with_subclasses({"Transport", "Aggregator", "RunFiles", "Supervisor", "Control", "Standalone"})
    assert {"WorkerTransport", "TorchTransport", "Gossip", "ScheduledClient", "SiteFiles"} <= hidden
    for file, node in nodes_of_files_with(hidden):
        match node:
            case ast.Call(ast.Name("isinstance" | "issubclass"), [_, tested]) | ast.MatchClass(tested):
                assert hidden.isdisjoint(re.findall(r"\w+", ast.unparse(tested))), f"{file}:{node.lineno}"


@pytest.mark.parametrize("message", ["Ready", "Done"])
def test_one_place_builds(message):
    calls = [
        (file, node) for file, node in nodes_of_files_with([f"{message}("]) if isinstance(node, ast.Call)
    ]
    assert [file for file, call in calls if ast.unparse(call.func) == message] == ["node/lifecycle/stages.py"]
