"""The contents of api.md, which follow from the signatures and docstrings of the public names."""

import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path

import griffe

import hearsay

INTRODUCTION = """\
# Python API

This page describes every public name of the package `hearsay`. [Studies in Python](studies.md),
[your own training script](scripts.md) and [custom components](components.md) show them in use."""
SECTIONS = {
    "Running experiments": "run run_all compare sweep plan load_experiment resume Experiment",
    "Results": "load load_sweep table plot Run Runs Comparison Sweep Tuning estimate Estimate paper_style",
    "Training scripts": "join Peer shard device_seed TrainerCallback LightningCallback",
    "Custom components": "Dataset Task Samples Method MessageSpec GossipStep Answers Heard RoundState "
    "AnalogBlock ChannelState LinkQuality "
    "Decision Correction NumberFormat",
    "Errors": "BadInput RunError",
    "Testing custom components": "testing",
}
RECEIVED = {
    "GossipStep": "node.aggregation.methods.method",
    "Answers": "node.aggregation.methods.method",
    "Heard": "node.aggregation.heard",
}
"""The modules of classes that custom components receive, and that `hearsay` does not export."""
_NOT_CONSTRUCTED = {
    *RECEIVED,
    "RoundState",
    "AnalogBlock",
    "ChannelState",
    "Run",
    "Runs",
    "Comparison",
    "Sweep",
    "Estimate",
}
_EVIDENT = {"Any", "None", "Path", "ArrayLike", "Part", "Source", "Settings", "Options", "Links", "LabelKind"}
"""Types that every description implies, and aliases whose names would tell a reader nothing."""
_MEMBERS: Mapping[str, Sequence[str]] = {
    "Experiment": (),
    "TrainerCallback": ("peer",),
    "LightningCallback": ("peer",),
    "Heard": (
        *("device", "weight", "values", "length", "received", "delivered"),
        *("round", "age_rounds", "age_s"),
    ),
}
"""The members of classes of which the page does not show all."""


def blocks() -> Iterator[str]:
    """Yield the paragraphs of the page."""
    yield INTRODUCTION
    for title, names in SECTIONS.items():
        yield f"## {title}"
        for name in names.split():
            yield f"### {name}" if name in RECEIVED else f"### hearsay.{name}"
            yield from _entry(find(name))


def find(name: str) -> griffe.Object:
    """Return the object of a name of SECTIONS."""
    if name == "testing":
        return _module("hearsay.testing")
    found: griffe.Object = _module((hearsay._MODULES | RECEIVED)[name])[name]
    return found


def members(found: griffe.Object) -> list[griffe.Object]:
    """Return the attributes and functions of a class or module that the page shows."""
    names = () if found.is_function else found.functions if found.is_module else found.members
    return [found.get_member(name) for name in _MEMBERS.get(found.name, names) if not name.startswith("_")]


def parameters(found: griffe.Object) -> list[griffe.Parameter]:
    """Return the parameters of a function or a constructor that the page shows."""
    if not isinstance(found, griffe.Function | griffe.Class) or found.name in _NOT_CONSTRUCTED:
        return []
    return [one for one in found.parameters if one.name != "self"]


@cache
def _module(name: str) -> griffe.Module:
    """Read a module without importing it, which would need torch and the libraries of the callbacks."""
    file = Path(__file__).parents[1] / f"{name.replace('.', '/')}.py"
    return griffe.visit(name, file, file.read_text(encoding="utf-8"), docstring_parser="google")


def _entry(found: griffe.Object) -> Iterator[str]:
    """Yield the paragraphs of a public name."""
    if found.is_function or parameters(found):
        yield f"```py\n{_signature(found)}\n```"
    for part in _docstring(found):
        yield from [part] if isinstance(part, str) else part
    if attributes := [one for one in members(found) if isinstance(one, griffe.Attribute)]:
        is_built_of_them = "dataclass" in found.labels and found.name not in _NOT_CONSTRUCTED
        yield "Arguments and attributes:" if is_built_of_them else "Attributes:"
        yield from (_attribute(one, with_default=found.name not in _NOT_CONSTRUCTED) for one in attributes)
    for one in members(found):
        if one.is_function:
            parts = ([part] if isinstance(part, str) else part for part in _docstring(one))
            text = "<br>\n".join(" ".join(line.split()) for part in parts for line in part)
            yield f"**`{_signature(one)}`**: " + re.sub(r"\*\*(`\S+`)\*\*", r"\1", text)  # only one is bold


def _docstring(found: griffe.Object) -> Iterator[str | list[str]]:
    """Yield the sections of a docstring; that of the arguments is a list."""
    assert found.docstring, found.path
    for section in found.docstring.parsed:
        match section.kind.value:
            case "text":
                yield section.value
            case "parameters":
                if parameters(found):
                    yield [_item(one.name, one.annotation, one.description) for one in section.value]
            case "returns":
                yield " ".join(f"Returns: {one.description}" for one in section.value)
            case "raises":
                yield " ".join(f"Raises `{one.annotation}`: {one.description}" for one in section.value)
            case kind:
                raise ValueError(f"{found.path}: docgen/api.py cannot show a section of the kind {kind}")


def _signature(found: griffe.Object) -> str:
    words: list[str] = []
    kinds = griffe.ParameterKind
    for one in parameters(found):
        if one.kind is kinds.keyword_only and not any(word.startswith("*") for word in words):
            words.append("*")
        if stars := one.kind and {kinds.var_positional: "*", kinds.var_keyword: "**"}.get(one.kind):
            words.append(f"{stars}{one.name}")
        else:
            words.append(
                one.name if one.default is None else f"{one.name}={_value(one.default, found.module)}"
            )
    returns = f" -> {found.returns}" if isinstance(found, griffe.Function) and _type(found.returns) else ""
    return f"{found.name}({', '.join(words)}){returns}"


def _value(expression: object, module: griffe.Module) -> str:
    """Return a default as code, with the value of a constant in place of its name."""
    if not (name := str(expression)).isupper():
        return name
    constant = module.get_member(name)
    if constant.is_alias:
        return _value(name, _module(constant.target_path.rpartition(".")[0]))
    return str(constant.value)


def _type(annotation: object) -> str:
    """Return a type if it names a class that the description need not reveal; otherwise nothing."""
    name = str(annotation).removesuffix(" | None")
    is_class = re.fullmatch(r"(?:(?:list|Iterable|Iterator)\[)?(?:\w+\.)*([A-Z]\w+)]?", name)
    return name if is_class and is_class[1] not in _EVIDENT else ""


def _attribute(found: griffe.Attribute, *, with_default: bool) -> str:
    assert found.docstring, found.path
    has_default = with_default and "class-attribute" in found.labels and isinstance(found.value, str)
    return _item(
        f"{found.name}={found.value}" if has_default else found.name, found.annotation, found.docstring.value
    )


def _item(name: str, annotation: object, text: str) -> str:
    kind = _type(annotation)
    return f"**`{name}`**{f' (`{kind}`)' if kind and kind not in text else ''}: {' '.join(text.split())}"
