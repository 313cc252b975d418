"""Lays the settings of a profile under those of an experiment.

The experiment keeps the values and not the name, so a run folder depends on no profile.
"""

from collections.abc import Iterator, Sequence
from copy import deepcopy
from math import inf
from pathlib import Path
from typing import NamedTuple

from protocol.components.loader import read_keywords
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table, Value, named_parts
from protocol.experiment.files.inactive import (
    implied_by,
    inactive,
    is_default,
    is_spelled_out,
    nested,
    value_of,
)
from protocol.experiment.files.profiles.catalogue import DEFINING, KEY, Profile, built_in, find_profile
from protocol.experiment.files.resolve import InvalidSettings, Origins, names_key, settings_in

_DOUBTFUL = ("second-hand", "unverified")
_BAND = ("radio.carrier_hz", "radio.reference_loss_db")
"""Each law of path loss reads only one of them."""
_RATE = ("radio.modulation", "radio.rate", "radio.spectral_efficiency")


class Layered(NamedTuple):
    """A table with the settings of a profile, and what a user should know of them."""

    table: Table
    offered: Sequence[str] = ()
    """Keys whose values are those of the profile."""
    replaced: Sequence[str] = ()
    """Settings of the file that have given way."""
    note: str = ""
    chosen: Sequence[str] = ()
    """Keys that the user has written: in the experiment, or in a profile file."""
    is_idealised: bool = False

    def warnings(self, experiment: Experiment) -> Iterator[str]:
        """Yield a warning if a user's profile sets its band only by the key that the path loss ignores."""
        for key, read in (_BAND, _BAND[::-1]):
            is_alone = key in self.offered and key in self.chosen and read not in self.chosen
            if is_alone and inactive(experiment, key) and not inactive(experiment, read):
                yield (
                    f"{KEY}: its {key} has no effect with radio.path_loss = {experiment.radio.path_loss}, "
                    f"which reads {read} (now {value_of(experiment, read):g}); set that in the profile, too"
                )

    def origins(self, overridden: Sequence[str], swept: Sequence[str], named: Sequence[str]) -> Origins:
        """Return the origins of its keys; those of the profile count for as much as its name."""
        if names_key(swept, KEY):
            swept = [*swept, *self.offered]
        elif names_key(overridden, KEY):
            named = [*named, *self.offered]
        return Origins(overridden, swept, named, self.offered)


def take_name_(table: Table, folder: Path) -> "Value | None":
    """Remove the name of the profile from nested tables and return it, unless it is a component's option."""
    radio = table.get("radio")
    if not isinstance(radio, dict) or "profile" not in radio:
        return None
    parts = named_parts(table).get("radio", {}).values()
    return None if any("profile" in read_keywords(part, folder) for part in parts) else radio.pop("profile")


def put_name_(table: Table, name: Value) -> None:
    """Write the name of a profile into nested tables, first in its section."""
    radio = table.get("radio", {})
    if isinstance(radio, dict):
        table["radio"] = {"profile": name, **radio}


def with_profile(
    table: Table, name: Value, overridden: Sequence[str], *, is_new: bool, folder: Path, source: str
) -> Layered:
    """Return a table with the settings of a profile for the keys that it leaves open; raises BadInput.

    is_new: an override has chosen the profile in place of the file's radio, whose description gives way.
    overridden: keys and sections of overrides, which always hold.
    """
    profile = find_profile(name, (Path(), folder) if names_key(overridden, KEY) else (folder,), source)
    written, replaced = dict(settings_in(deepcopy(table))), list[str]()
    has_shannon_rate = profile.settings.get("radio.modulation") == "shannon"
    if profile.is_idealised and has_shannon_rate and not _has_capacity(written):
        others = {key: value for key, value in profile.settings.items() if key not in _RATE}
        profile = profile._replace(settings=others)
    elif profile.is_idealised and has_shannon_rate and _reserves_analog_downlink(written):
        others = {key: value for key, value in profile.settings.items() if key != "radio.spectral_efficiency"}
        profile = profile._replace(settings=others)
    for key in _of_former_radio(written, profile) if is_new else ():
        if not names_key(overridden, key):
            before = written.pop(key)
            if before != profile.settings.get(key, before):
                replaced.append(f"{key} = {before}")
    # A value in place of a section is refused later.
    offered = {key: value for key, value in profile.settings.items() if not names_key(list(written), key)}
    kept = [
        f"{key} = {written[key]}" for key, its in profile.settings.items() if written.get(key, its) != its
    ]
    parts = [f"{KEY} = {name}: {profile.title}"]
    for words, some in (
        ("overridden by", kept),
        ("it replaces", replaced),
        *((f"{status}:", _with_status(profile, list(offered), status)) for status in _DOUBTFUL),
    ):
        parts += [f"{words} {', '.join(some)}"] if some else []
    chosen = [*written, *profile.own_keys]
    layers: Table = nested(written | offered)  # type: ignore[assignment]
    return Layered(layers, list(offered), replaced, "; ".join(parts), chosen, profile.is_idealised)


def check_effect(
    experiment: Experiment, name: Value, overridden: Sequence[str], source: str, *, is_idealised: bool
) -> None:
    """Raise BadInput if there is no fitting radio for a profile, unless an override has switched it off."""
    if experiment.radio.kind == "analog" and not is_idealised:
        raise BadInput(f"{source}: {KEY} = {name}: is a digital radio, but radio.kind = analog; keep one")
    found = inactive(experiment, KEY)
    if found and (names_key(overridden, KEY) or not names_key(overridden, *found.causes)):
        invalid = InvalidSettings(f"{source}: {found.text}")
        invalid.errors = [found.text]
        invalid.unused = [KEY]
        raise invalid


def _has_capacity(written: dict[str, object]) -> bool:
    """Say whether settings have digital links with an SNR, from which a Shannon rate follows.

    An analog radio has one in the downlink of a server. The refreshes of analog gossip keep their modulation.
    """
    settings = _with_implied(written)
    has_digital_links = settings.get("radio.kind") != "analog" or settings.get("aggregation.kind") == "server"
    return has_digital_links and settings.get("radio.snr") not in ("trace", "none")


def _reserves_analog_downlink(written: dict[str, object]) -> bool:
    """Say whether energy budgets or slots plan the downlink of an analog radio for its lowest rate.

    That downlink has no outages, so it can keep the usual lowest rate. With that of the profile, they would
    reserve 200 times as much.
    """
    settings = _with_implied(written)
    limits = ["budget.run_joules"]
    limits += ["budget.joules"] * (settings.get("budget.harvest_joules", "none") == "none")
    has_budget = any(names_key(limits, key) and value != inf for key, value in settings.items())
    return settings.get("radio.kind") == "analog" and (has_budget or settings.get("radio.access") == "tdma")


def _with_implied(written: dict[str, object]) -> dict[str, object]:
    settings: dict[str, object] = {}
    for key, value in written.items():
        settings |= implied_by(key, written) if value != "" else {}
    return settings | written


def _with_status(profile: Profile, keys: Sequence[str], status: str) -> list[str]:
    return [key for key in keys if (found := profile.source_of(key)) and found.status == status]


def _of_former_radio(written: dict[str, object], profile: Profile) -> list[str]:
    """Return the keys of a file that give way to a new profile.

    The file of a run folder spells out all defaults, and all values of its profile; they tune nothing.
    """
    had_profile = written.get("radio.phy.kind", "textbook") != "textbook"
    of_profiles = {key for one in (profile, *built_in().values()) for key in one.settings}
    defining: Sequence[str] = DEFINING
    if profile.is_idealised and not had_profile:
        defining = tuple(key for key in DEFINING if key in profile.settings)
        of_profiles = set(profile.settings)
    return [
        key
        for key, value in written.items()
        if names_key(defining, key)
        or (is_spelled_out(written) and key in of_profiles and (had_profile or is_default(key, value)))
    ]
