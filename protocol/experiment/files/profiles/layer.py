"""Lays the settings of a profile under those of an experiment.

The experiment keeps the values and not the name, so a run folder depends on no profile.
"""

from collections.abc import Iterator, Sequence
from math import inf
from pathlib import Path
from typing import NamedTuple

from protocol.components.loader import read_keywords
from protocol.errors import BadInput
from protocol.experiment.base.origins import Origin, Rank, Setting
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import components_in, named_parts
from protocol.experiment.files.fields import names_key
from protocol.experiment.files.inactive import implied_by, inactive, is_default, value_of
from protocol.experiment.files.profiles.catalogue import DEFINING, KEY, Profile, built_in, find_profile
from protocol.experiment.files.stack import Stack, rank_of_values
from protocol.experiment.files.toml_text import Document

_DOUBTFUL = ("second-hand", "unverified")
_BAND = ("radio.carrier_hz", "radio.reference_loss_db")
"""Each law of path loss reads only one of them."""
_RATE = ("radio.modulation", "radio.rate", "radio.spectral_efficiency")


class Expanded(NamedTuple):
    """A radio profile (a named preset of radio settings) after it has been applied to an experiment."""

    name: Setting
    profile: Profile
    offered: Sequence[str]
    """The keys whose values are those of the profile."""
    written: Sequence[str]
    """The keys that the request sets itself."""
    note: str

    def warnings(self, experiment: Experiment) -> Iterator[str]:
        """Yield a warning if a user's profile sets its band only by the key that the path loss ignores."""
        chosen = (*self.written, *self.profile.own_keys)
        for key, read in (_BAND, _BAND[::-1]):
            is_alone = key in self.offered and key in chosen and read not in chosen
            if is_alone and inactive(experiment, key) and not inactive(experiment, read):
                yield (
                    f"{KEY}: its {key} has no effect with radio.path_loss = {experiment.radio.path_loss}, "
                    f"which reads {read} (now {value_of(experiment, read):g}); set that in the profile, too"
                )

    def require_digital(self, experiment: Experiment, source: str) -> None:
        """Raise BadInput if the profile describes a real digital radio but the experiment's is analog."""
        if experiment.radio.kind == "analog" and not self.profile.is_idealised:
            raise BadInput(
                f"{source}: {KEY} = {self.name.value}: is a digital radio, but radio.kind = analog; keep one"
            )


def take_name_(stack: Stack, folder: Path) -> Setting | None:
    """Pop and return the setting `radio.profile`; None if it is unset or a custom component's option."""
    if KEY not in stack.settings:
        return None
    parts = named_parts(components_in(stack.values).get("radio", {})).values()
    return (
        None if any("profile" in read_keywords(part, folder) for part in parts) else stack.settings.pop(KEY)
    )


def expand_profile_(
    stack: Stack, name: Setting, document: Document, source: str, *, is_new: bool
) -> Expanded:
    """Fill in the settings that the user has not set from a radio profile (a preset); raises BadInput.

    `is_new` says that the profile overrides the file's radio, whose settings are then dropped.
    """
    stack.names[KEY] = name
    rank, written = rank_of_values(name), stack.values
    folders = (Path(), document.parent) if rank is Rank.NAME else (document.parent,)
    profile = find_profile(name.value, folders, source)
    has_shannon_rate = profile.settings.get("radio.modulation") == "shannon"
    if profile.is_idealised and has_shannon_rate and not _has_capacity(written):
        others = {key: value for key, value in profile.settings.items() if key not in _RATE}
        profile = profile._replace(settings=others)
    elif profile.is_idealised and has_shannon_rate and _reserves_analog_downlink(written):
        others = {key: value for key, value in profile.settings.items() if key != "radio.spectral_efficiency"}
        profile = profile._replace(settings=others)
    for key in _of_former_radio(written, profile, document) if is_new else ():
        if stack.is_below(key, rank):
            stack.drop(key, {KEY: name.value})
            if written.pop(key) == profile.settings.get(key):
                stack.dropped.pop(key, None)
    # A value in place of a section is refused later.
    offered = [key for key in profile.settings if not names_key(written, key)]
    origin = Origin(Rank.SWEPT if name.rank is Rank.SWEPT else rank, "", by=KEY)
    stack.settings |= {key: Setting(profile.settings[key], origin) for key in offered}
    stack.optional |= set(offered)
    kept = [
        f"{key} = {written[key]}" for key, its in profile.settings.items() if written.get(key, its) != its
    ]
    parts = [f"{KEY} = {name.value}: {profile.title}"]
    for words, some in (
        ("overridden by", kept),
        *((f"{status}:", _with_status(profile, offered, status)) for status in _DOUBTFUL),
    ):
        parts += [f"{words} {', '.join(some)}"] if some else []
    return Expanded(name, profile, offered, list(written), "; ".join(parts))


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


def _of_former_radio(written: dict[str, object], profile: Profile, document: Document) -> list[str]:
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
        or (document.is_spelled_out and key in of_profiles and (had_profile or is_default(key, value)))
    ]
