"""Custom components in experiment files: a function's options stand beside its name, like other keys."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TypeAlias

from protocol.components.loader import file_of, read_keywords, read_parameters, short
from protocol.components.objects import is_object
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import CUSTOM, PART_KEYS, PARTS, Options, is_custom, thaw
from protocol.experiment.base.reserved_keys import is_reserved
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.fields import fields_in
from protocol.experiment.files.inactive import conditions, value_of

Value: TypeAlias = "str | int | float | bool | list[str | int | float | bool] | Table"
Table: TypeAlias = dict[str, Value]

COORDINATOR_ONLY = ("graph", "log")
"""Sections whose custom components no device loads, unless a graph changes."""


def custom_components(experiment: Experiment) -> dict[str, str]:
    """Return the custom components of an experiment by key, as in `model.kind` -> `net:build`.

    An item of a list has its index in the key, as in `log.sinks.0`.
    """
    found: dict[str, str] = {}
    for key in PART_KEYS:
        value = value_of(experiment, key)
        named = (
            {f"{key}.{k}": one for k, one in enumerate(value)} if isinstance(value, tuple) else {key: value}
        )
        found |= {key: str(one) for key, one in named.items() if is_custom(one)}
    return found


def device_parts(experiment: Experiment) -> dict[str, str]:
    """Return the custom components that devices load."""
    own = custom_components(experiment)
    unloaded = set(COORDINATOR_ONLY) - ({"graph"} if experiment.graph.changes else set())
    return {key: name for key, name in own.items() if key.partition(".")[0] not in unloaded}


def loaded_components(experiment: Experiment, *, has_coordinator: bool) -> dict[str, str]:
    """Return the custom components that a site loads, which without a coordinator are all."""
    return device_parts(experiment) if has_coordinator else custom_components(experiment)


def object_files(experiment: Experiment) -> dict[str, Path]:
    """Return the files of the custom components that the Python API got as objects, by key."""
    files = {key: file_of(name) for key, name in custom_components(experiment).items()}
    return {key: file for key, file in files.items() if file and is_object(file)}


def by_section(own: Mapping[str, str]) -> dict[str, dict[str, str]]:
    """Return the custom components of each section that has any."""
    sections: dict[str, dict[str, str]] = {}
    for key, name in own.items():
        sections.setdefault(key.partition(".")[0], {})[key] = name
    return sections


def options_of(experiment: Experiment, section: str) -> dict[str, object]:
    """Return the options of the components in a section; none for a section or key without components."""
    options: Options = getattr(getattr(experiment, section), "options", ())
    return thaw(options)


def gather_options(table: Table, written: Sequence[str] | None = None, folder: Path = Path()) -> None:
    """Move the options of custom components in nested tables to `options`, in place.

    An option is a key that the section does not have, that only belongs to its built-in parts, or that gives
    way to a parameter. written: dotted keys to consider; None: all. folder: that of the experiment file.
    """
    for name, section, own in _with_custom_components(table):
        parts = named_parts(table)[name].values()
        taken = {one for part in parts for one in read_keywords(part, folder)}
        if "data.encoder" in own:  # a usual name of its first parameter
            taken.discard("text")
        for key in (one.partition(".")[2] for one in own):
            # No component is its own option, as it would be with `def interfere(channel)`.
            if key in taken and not any(
                key in (read_parameters(one, folder) or ()) for one in parts if one != section[key]
            ):
                taken.discard(key)
        moved = {
            key: section.pop(key)
            for key in list(section)
            if (_is_option(f"{name}.{key}", own) or (key in taken and not is_reserved(name, key)))
            and (written is None or _is_in(f"{name}.{key}", written))
        }
        before = _pop_options_(section, name)
        if options := before | moved:
            section["options"] = options


def spread_options(table: Table) -> None:
    """Move options back beside the names of components, in place; drop what only built-in parts have."""
    for name, section, own in _with_custom_components(table):
        options = _pop_options_(section, name)
        usual = Experiment.model_fields[name].default.model_dump()
        for key, value in list(section.items()):
            # The default of a key that gives way would be read as an option.
            if _is_option(f"{name}.{key}", own) or (not is_reserved(name, key) and value == usual[key]):
                del section[key]
        section |= options
    for without_custom in table.values():
        if isinstance(without_custom, dict):
            without_custom.pop("options", None)


def drop_options(table: Table, before: Mapping[str, Mapping[str, str]], folder: Path) -> None:
    """Remove the options of custom components that other settings have replaced, in place.

    An option stays if one of the other custom components of its section takes it. before: what `named_parts`
    returned. folder: that of the experiment file.
    """
    now = named_parts(table)
    for name, own in before.items():
        section, left = table[name], own.keys() & now.get(name, {})
        if len(left) == len(own) or not isinstance(section, dict):
            continue
        options = _pop_options_(section, name)
        known = [read_parameters(own[one], folder) for one in left]
        taken = {key: value for key, value in options.items() if any(p is None or key in p for p in known)}
        if taken:
            section["options"] = taken


def named_parts(table: Table) -> dict[str, dict[str, str]]:
    """Return the components in each section that has any: name without the folder of its file -> name."""
    found: dict[str, dict[str, str]] = {}
    for name, section, own in _with_custom_components(table):
        values = [section[key.rpartition(".")[2]] for key in own]
        every = [one for value in values for one in (value if isinstance(value, list) else [value])]
        found[name] = {short(str(one)): str(one) for one in every if is_custom(one)}
    return found


def _with_custom_components(table: Table) -> list[tuple[str, Table, list[str]]]:
    """Return name, table and keys of custom components for each section that has any."""
    found = []
    for name, keys in PARTS.items():
        section = table.get(name)
        if isinstance(section, dict):
            own = [f"{name}.{key}" for key in keys if is_custom(section.get(key))]
            if own:
                found.append((name, section, own))
    return found


def _pop_options_(section: Table, name: str) -> Table:
    """Remove the table of options from a section, and return it; raises BadInput if it is no table."""
    options = section.pop("options", {})
    if not isinstance(options, dict):
        raise BadInput(f"{name}.options: is not a table; set each option by its name, as in {name}.width=8")
    return options


def _is_option(key: str, own: Sequence[str]) -> bool:
    """Say whether a key is an option of a section's custom components, whose keys are `own`."""
    section, _, name = key.partition(".")
    if name == "options" or name in PARTS[section]:
        return False
    if name not in fields_in(Experiment.model_fields[section].annotation):
        return True
    wanted = [one[part] for one in conditions(key) for part in own if part in one]
    return any(isinstance(values, tuple) and CUSTOM not in values for values in wanted)


def _is_in(key: str, written: Sequence[str]) -> bool:
    return any(f"{key}.".startswith(f"{one}.") for one in written)
