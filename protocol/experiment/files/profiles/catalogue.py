"""Reads profiles: the built-in ones beside this file, and files of users."""

from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Literal, NamedTuple

from pydantic import BaseModel, ConfigDict, ValidationError

from protocol.errors import BadInput, nearest
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.base.origins import Origin, Rank, Setting
from protocol.experiment.base.section import is_table_file
from protocol.experiment.files.draft import Draft
from protocol.experiment.files.fields import names_key, settings_in
from protocol.experiment.files.inactive import defaults, flat
from protocol.experiment.files.stack import PROFILE, Stack
from protocol.experiment.files.toml_text import read_toml

KEY = PROFILE
FAMILIES = ("ieee802154", "ble", "wifi", "lora")
PAPER = "paper"
"""The profile that is no real radio, and leaves the band to the experiment."""
SUFFIX = ".toml"
DEFINING = ("radio.phy", "radio.bandwidth_hz", "radio.modulation", "radio.code_rate")
"""What makes it this radio, whatever its power and its surroundings."""
HELP = (
    f"A preset of the settings of a real radio (see `hearsay docs radio`): {', '.join(FAMILIES)}, "
    f"a variant such as ble_2m, or a custom profile FILE{SUFFIX}. {PAPER} has the idealised costs of papers."
)


class Citation(BaseModel):
    """Where the figures of some keys come from; a section stands for all its keys."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    keys: tuple[str, ...]
    text: str
    status: Literal["first-hand", "second-hand", "unverified"] = "first-hand"


class _File(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")

    title: str = ""
    based_on: str = ""
    radio: dict[str, object] = {}
    codec: dict[str, object] = {}
    device: dict[str, object] = {}
    source: tuple[Citation, ...] = ()


class Profile(NamedTuple):
    """The settings of a radio by dotted key, and their sources."""

    title: str
    settings: Mapping[str, object]
    sources: tuple[Citation, ...] = ()
    own_keys: tuple[str, ...] = ()
    """Those that the file of a user sets itself."""

    @property
    def is_idealised(self) -> bool:
        """Whether it has the assumptions of papers, which also apply to an analog radio."""
        return self.settings.get("radio.side_information") == "free"

    def source_of(self, key: str) -> Citation | None:
        """Return the last source that names a key or its section."""
        return next((one for one in reversed(self.sources) if names_key(one.keys, key)), None)


def find_profile(name: object, folders: tuple[Path, ...], source: str) -> Profile:
    """Return a built-in profile, or that of a file in the first folder that has it; raises BadInput."""
    if isinstance(name, str) and name.endswith(SUFFIX):
        files = [folder / name for folder in folders]
        return _own(next((file for file in files if file.is_file()), files[0]))
    if not isinstance(name, str) or name not in by_name():
        hint = nearest(str(name), by_name())
        raise BadInput(f"{source}: {KEY} = {name}: is neither a profile nor a FILE{SUFFIX}; {hint}")
    return by_name()[name]


@cache
def by_name() -> dict[str, Profile]:
    """Return all profiles that have a name."""
    table = read_toml(Path(__file__).with_name(PAPER + SUFFIX))
    return built_in() | {PAPER: _over(Profile("", {}), _File.model_validate(table))}


@cache
def built_in() -> dict[str, Profile]:
    """Return the profiles of real radios by name; variants follow their family."""
    found: dict[str, Profile] = {}
    for family in FAMILIES:
        table = read_toml(Path(__file__).with_name(family + SUFFIX))
        variants = table.pop("variant", {})
        assert isinstance(variants, dict)
        found[family] = _over(Profile("", {}), _File.model_validate(table))
        found |= {name: _over(found[family], _File.model_validate(one)) for name, one in variants.items()}
    return found


def _own(file: Path) -> Profile:
    where = f"{KEY}: {file}"
    try:
        table = read_toml(file)
        table.pop("variant", None)  # in a copy of a built-in file; only built-in names choose one
        written = _File.model_validate(table)
    except BadInput as error:
        raise BadInput(f"{KEY}: {error}") from error
    except ValidationError as error:
        fault = error.errors()[0]
        place = ".".join(map(str, fault["loc"]))
        raise BadInput(
            f"{where}: {place}: {fault['msg'].lower()}; a profile has title, based_on, [radio], [codec], "
            f"[device], and [[source]] with keys, text and status"
        ) from error
    if written.based_on and written.based_on not in by_name():
        raise BadInput(f"{where}: based_on = {written.based_on}: {nearest(written.based_on, by_name())}")
    own = _over(Profile("", {}), written).settings
    for key, value in own.items():
        if inner := next((other for other in own if other.startswith(f"{key}.")), None):
            raise BadInput(
                f"{where}: {key} = {value}: cannot be a value and the section of {inner}; keep one"
            )
        if key == KEY:
            raise BadInput(f"{where}: {KEY}: is not allowed in a profile; write based_on at its top")
        if is_custom(value) or key.endswith("file") or is_table_file(key, value):
            raise BadInput(
                f"{where}: {key}: a profile cannot refer to other files; move it into the experiment"
            )
        if isinstance(value, list) and not key.startswith("codec."):
            raise BadInput(
                f"{where}: {key}: a profile cannot have per-device values; move the list into the experiment"
            )
    base = by_name().get(written.based_on, Profile("", {}))
    profile = _over(base._replace(title=file.name), written)
    if not profile.settings:
        raise BadInput(f"{where}: has no settings; add [radio], [codec] or [device]")
    # Figures that every profile has, such as the carrier, serve only some experiments. Other keys must have
    # an effect by themselves, and bring along the settings that they imply.
    usual_keys = {key for one in built_in().values() for key in one.settings if not names_key(DEFINING, key)}
    offered = {key for key in profile.settings if key not in own or key in usual_keys}
    settings = {key: Setting(value, Origin(Rank.FILE, "")) for key, value in profile.settings.items()}
    checked = flat(Draft.validate(Stack(settings, optional=offered), where).finish())
    implied = {key: value for key, value in checked.items() if value != defaults()[key]}
    return profile._replace(settings=implied | dict(profile.settings), own_keys=tuple(own))


def _over(base: Profile, file: _File) -> Profile:
    settings = dict(settings_in(file.model_dump(include={"radio", "codec", "device"})))
    inherited = base.sources
    if file.based_on:  # the sources of the base say nothing about new figures
        inherited += (Citation(keys=tuple(settings), text=file.title),)
    return Profile(file.title or base.title, {**base.settings, **settings}, inherited + file.source)
