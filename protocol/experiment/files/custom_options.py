"""Custom components in experiment files: a function's options stand beside its name, like other keys."""

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import TypeAlias, cast

from protocol.components.loader import file_of, read_keywords, read_parameters, short
from protocol.components.objects import is_object
from protocol.errors import nearest
from protocol.experiment.base.custom_component import CUSTOM, PART_KEYS, PARTS, Options, is_custom, thaw
from protocol.experiment.base.reserved_keys import is_reserved
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.fields import fields_in, settings_in
from protocol.experiment.files.inactive import Settings, conditions, value_of

Value: TypeAlias = "str | int | float | bool | list[str | int | float | bool] | Table"
Table: TypeAlias = dict[str, Value]

COORDINATOR_ONLY = ("graph", "mobility", "log")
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


def by_section[Name](own: Mapping[str, Name]) -> dict[str, dict[str, Name]]:
    """Return the custom components of each section that has any."""
    sections: dict[str, dict[str, Name]] = {}
    for key, name in own.items():
        sections.setdefault(key.partition(".")[0], {})[key] = name
    return sections


def options_of(experiment: Experiment, section: str) -> dict[str, object]:
    """Return the options of the components in a section; none for a section or key without components."""
    options: Options = getattr(getattr(experiment, section), "options", ())
    return thaw(options)


def foreign_options(experiment: Experiment) -> dict[str, str]:
    """Return the options that no custom component of their section can take, each with an error."""
    found = {}
    for section, own in by_section(custom_components(experiment)).items():
        parameters = [read_parameters(name, Path()) for name in own.values()]
        if None in parameters:
            continue
        known = {name for names in parameters for name in names or ()} - {"self"}
        where = " or ".join(map(short, own.values()))
        for option in options_of(experiment, section).keys() - known:
            hint = nearest(option, known) if known else "remove it"
            key = f"{section}.{option}"
            found[key] = f"{key}: {where} has no parameter {option!r}; {hint}"
    return found


def option_keys(settings: Settings, keys: Collection[str], folder: Path) -> dict[str, str]:
    """Map each of `keys` that is an argument of a user's function to its full key, `SECTION.options.NAME`.

    A key is such an argument if its section does not define it, if only built-in components use it, or if
    the function has a parameter of that name. `folder` is the folder of the experiment file.
    """
    found = {}
    for name, own in components_in(settings).items():
        parts = named_parts(own).values()
        taken = {one for part in parts for one in read_keywords(part, folder)}
        if "data.encoder" in own:  # a usual name of its first parameter
            taken.discard("text")
        for key, component in own.items():
            # No component is its own option, as it would be with `def interfere(channel)`.
            inner = key.partition(".")[2]
            if not any(inner in (read_parameters(one, folder) or ()) for one in parts if one != component):
                taken.discard(inner)
        for key in keys:
            section, _, inner = key.partition(".")
            first = inner.partition(".")[0]
            is_taken = first in taken and not is_reserved(name, first)
            if section == name and inner and (is_taken or _is_option(f"{name}.{first}", list(own))):
                found[key] = f"{name}.options.{inner}"
    return found


def gather_options[Item](items: Mapping[str, Item], options: Mapping[str, str]) -> dict[str, Item]:
    """Return settings in which each option of a custom component has its key below `SECTION.options`."""
    return {options.get(key, key): item for key, item in items.items()}


def components_in(settings: Settings) -> dict[str, dict[str, object]]:
    """Return the settings that name custom components, by section and key."""
    return by_section({key: settings[key] for key in PART_KEYS if is_custom(settings.get(key))})


def named_parts(own: Mapping[str, object]) -> dict[str, str]:
    """Return the user-defined components in some settings, as a map from short name to full name.

    The short name omits the folder and the extension of the component's file.
    """
    every = [one for value in own.values() for one in (value if isinstance(value, list | tuple) else [value])]
    return {short(str(one)): str(one) for one in every if is_custom(one)}


def spread_options(table: Table) -> None:
    """Move options back beside the names of components, in place; drop what only built-in parts have."""
    for name, own in components_in(dict(settings_in(table))).items():
        section = cast(Table, table[name])
        options = cast(Table, section.pop("options", {}))
        usual = Experiment.model_fields[name].default.model_dump()
        for key, value in list(section.items()):
            # The default of a key that gives way would be read as an option.
            if _is_option(f"{name}.{key}", list(own)) or (not is_reserved(name, key) and value == usual[key]):
                del section[key]
        section |= options
    for without_custom in table.values():
        if isinstance(without_custom, dict):
            without_custom.pop("options", None)


def _is_option(key: str, own: Sequence[str]) -> bool:
    """Say whether a key is an option of a section's custom components, whose keys are `own`."""
    section, _, name = key.partition(".")
    if name == "options" or name in PARTS[section]:
        return False
    if name not in fields_in(Experiment.model_fields[section].annotation):
        return True
    wanted = [one[part] for one in conditions(key) for part in own if part in one]
    return any(isinstance(values, tuple) and CUSTOM not in values for values in wanted)
