"""Merges the layers of a request, and expands its method and its radio profile."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from protocol.components.loader import read_keywords, read_parameters
from protocol.errors import BadInput
from protocol.experiment.base.origins import Origin, Rank, Setting
from protocol.experiment.checks.script import LOOP, SCRIPT, why_replaced
from protocol.experiment.files.custom_options import components_in, gather_options, named_parts, option_keys
from protocol.experiment.files.inactive import defaults, implied_by
from protocol.experiment.files.methods import METHODS, expand_method_
from protocol.experiment.files.paths import PRETRAINED_KEYS, with_absolute_model, with_absolute_paths
from protocol.experiment.files.profiles.layer import Expanded, expand_profile_, take_name_
from protocol.experiment.files.request import Request
from protocol.experiment.files.resolve import InvalidSettings
from protocol.experiment.files.stack import METHOD, PROFILE, Stack
from protocol.wording import first_few

_LINK_QUALITIES = {"snr_db": (), "snr_file": (), "packet_loss": ("ber",), "ber": ("packet_loss",)}
"""The radio settings that give the quality of all links, each with those that it excludes."""


class Merged(NamedTuple):
    """The settings combined from all sources, with the named method and radio profile expanded."""

    stack: Stack
    method_note: str
    profile: Expanded | None


def merge(request: Request, *, for_script: bool = False) -> Merged:
    """Combine the settings from all sources, such as the file and the command line; raises BadInput.

    `for_script` says that each device runs the user's own training script.
    """
    folder, in_file = request.document.parent, request.layers[0]
    stack = Stack(dict(in_file))
    upper = [item for layer in request.layers[1:] for item in layer.items()]
    for key, setting in upper:
        if setting.rank <= Rank.STAGE:
            stack.put(key, setting)
    # Only the file's own components take its keys as options.
    profile = take_name_(stack, folder)
    _gather_options_(stack, Rank.STORED, folder)
    components = components_in(stack.values)
    for key, setting in upper:
        if setting.rank > Rank.STAGE:
            stack.put(
                key, setting._replace(value=with_absolute_paths(key, setting.value, _start(setting, folder)))
            )
    profile = take_name_(stack, folder) or (None if "radio" in stack.sections else profile)
    method_note = expand_method_(stack, in_file.get(METHOD), request.source)
    _drop_options_(stack, components, folder)
    _gather_options_(stack, Rank.VARIANT, folder)
    _drop_former_quality_(stack)
    for key in PRETRAINED_KEYS:  # only now is it known that they are no options of custom components
        named = stack.settings.get(key)
        if named and named.rank > Rank.STAGE:
            stack.settings[key] = named._replace(
                value=with_absolute_model(named.value, _start(named, folder))
            )
    _check_script_(stack, request.source, for_script=for_script)
    if profile is None:
        return Merged(stack, method_note, None)
    is_new = profile.rank > Rank.FILE and not (PROFILE in in_file and in_file[PROFILE].value == profile.value)
    return Merged(
        stack, method_note, expand_profile_(stack, profile, request.document, request.source, is_new=is_new)
    )


def _start(setting: Setting, folder: Path) -> Path:
    """Return where a setting's relative paths start: at `folder`, or for `--set` at the working directory."""
    return Path() if setting.rank >= Rank.OVERRIDE else folder


def _gather_options_(stack: Stack, lowest: Rank, folder: Path) -> None:
    """Move the options of custom components to `SECTION.options`, if their priority is `lowest` or more."""
    components = components_in(stack.values)
    for section in components:
        if table := stack.settings.pop(f"{section}.options", None):
            if not isinstance(table.value, dict):
                raise BadInput(
                    f"{section}.options: is not a table; set each option by its name, as in {section}.width=8"
                )
            stack.settings |= {
                f"{section}.options.{k}": table._replace(value=v) for k, v in table.value.items()
            }
    keys = [key for key, one in stack.settings.items() if one.rank >= lowest and not one.origin.by]
    options = option_keys(stack.values, keys, folder)
    for key, option in list(options.items()):
        # A recipe has chosen its values for a built-in part, so a component gets only those that it asks for.
        section, _, name = key.partition(".")
        parts = named_parts(components[section]).values()
        if stack.settings[key].rank is Rank.RECIPE and not any(
            name in read_keywords(one, folder) for one in parts
        ):
            del options[key]
        else:
            stack.settings.pop(option, None)
    stack.settings = gather_options(stack.settings, options)


def _drop_options_(stack: Stack, before: Mapping[str, Mapping[str, object]], folder: Path) -> None:
    """Remove the options of overridden custom components, unless a remaining component accepts them."""
    values = stack.values
    now = components_in(values)
    for section, own in before.items():
        parts = named_parts(own)
        left = parts.keys() & named_parts(now.get(section, {}))
        if len(left) == len(parts):
            continue
        known = [read_parameters(parts[one], folder) for one in left]
        causes = {key: values.get(key, defaults()[key]) for key in own if values.get(key) != own[key]}
        for key, setting in list(stack.settings.items()):
            name = key.removeprefix(f"{section}.options.")
            if name != key and setting.rank <= Rank.STAGE and not any(p is None or name in p for p in known):
                stack.drop(key, causes)


def _drop_former_quality_(stack: Stack) -> None:
    """Remove link-quality settings (SNR, loss rate) that conflict with one of higher priority."""
    for name, rivals in _LINK_QUALITIES.items():
        key, values = f"radio.{name}", stack.values
        if values.get(key, "") == "" or (rank := stack.settings[key].rank) <= Rank.FILE:
            continue
        is_same_source = values.get("radio.snr") == implied_by(key)["radio.snr"]
        for former in (f"radio.{one}" for one in (rivals if is_same_source else ("snr", *rivals))):
            if former in values and stack.is_below(former, min(rank, Rank.OVERRIDE)):
                stack.drop(former, {key: values[key]})


def _check_script_(stack: Stack, source: str, *, for_script: bool) -> None:
    """Record that devices run a user's script, if `for_script`; raises BadInput for unsupported settings."""
    if for_script and stack.is_below(LOOP, Rank.FILE):
        stack.settings[LOOP] = Setting(SCRIPT, Origin(Rank.FILE, "the devices are scripts"))
    loop = stack.values.get(LOOP)
    if for_script and loop not in (SCRIPT, None):
        raise BadInput(f"{source}: {LOOP} = {loop}: the devices are scripts; leave it out")
    if loop == SCRIPT and (errors := list(_replaced_by_script(stack))):
        raise InvalidSettings(source, errors)


def _replaced_by_script(stack: Stack) -> Iterator[str]:
    """Yield an error message for each group of written settings that a script takes the place of.

    Unlike other settings without effect, they are refused also at their defaults, and no override drops them:
    the script would not run 30 rounds because its file says so. Only a default that means "off" may stay.
    """
    method = str(stack.names[METHOD].value) if METHOD in stack.names else ""
    of_method = {**METHODS[method].defining, **METHODS[method].tunable} if method else {}
    groups: dict[str, list[str]] = {}
    for key, setting in stack.settings.items():
        is_on = setting.value or defaults().get(key)
        if setting.is_written and why_replaced(key) and key not in of_method and is_on:
            groups.setdefault(why_replaced(key), []).append(key)
    if needed := [key for key in of_method if why_replaced(key)]:
        yield (
            f"{METHOD} = {method}: needs {' and '.join(needed)} of the built-in trainer; do that in the "
            f"script, and use {METHOD} = {'fedavg' if 'aggregation.kind' in of_method else 'dpsgd'}"
        )
    for reason, keys in groups.items():
        verb, them = ("has", "it") if len(keys) == 1 else ("have", "them")
        yield f"{first_few(keys, 10)}: {verb} no effect, since {reason}; leave {them} out"
