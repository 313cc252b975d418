"""Where the value of each setting of an experiment came from."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import IntEnum, auto
from typing import NamedTuple

from pydantic import BaseModel


class Rank(IntEnum):
    """The precedence of each source of settings, such as the file or the command line. Higher wins."""

    FORMER = auto()
    """A default of the earlier release that began the folder."""
    STORED = auto()
    """A default that the file of a run folder spells out."""
    RULE = auto()
    RECIPE = auto()
    FILE = auto()
    STAGE = auto()
    NAME = auto()
    """A value of the method or profile that a variant or an override names."""
    VARIANT = auto()
    VARIANT_STAGE = auto()
    OVERRIDE = auto()
    SWEPT = auto()
    METHOD_STAGE = auto()
    """A value of the stage that a method adds, such as its number of rounds."""


class Origin(NamedTuple):
    """The source of a setting's value, such as the experiment file, a variant or an override."""

    rank: Rank
    place: str
    """The layer in words, such as `variant Ours`, or the reason of a rule."""
    table: str | None = None
    """The prefix of the layer's keys in the file, such as `variants.Ours.`; None if it is not there."""
    by: str = ""
    """The key that stands for the value or implies it, such as `method`."""


class Setting(NamedTuple):
    """The value of one experiment setting, together with the source of that value."""

    value: object
    origin: Origin

    @property
    def rank(self) -> Rank:
        """The precedence of the source that supplied this value."""
        return self.origin.rank

    @property
    def is_written(self) -> bool:
        """Whether the user wrote this value explicitly, rather than a default or another key implying it."""
        return self.rank >= Rank.FILE and not self.origin.by


@dataclass(frozen=True)
class Origins:
    """Records the source of each setting of an experiment. All instances compare equal."""

    settings: Mapping[str, Setting] = field(default_factory=dict, compare=False)
    """Each setting that is not a plain default, including `method` and `radio.profile`."""
    dropped: Mapping[str, Setting] = field(default_factory=dict, compare=False)
    """The user's settings that a higher layer has dropped."""
    recipe: Mapping[str, object] = field(default_factory=dict, compare=False)
    """The values of the file's recipe, including those that have given way."""
    text: str = field(default="", compare=False, repr=False)
    """The text of the file."""
    request: Mapping[str, object] | None = field(default=None, compare=False)
    """The settings of one file that resolves to the same experiment; None if that needs all defaults."""
    resolved: BaseModel | None = field(default=None, compare=False, repr=False)
    """The result, which shows what has changed in a copy of the experiment."""

    @property
    def leaves_placement_open(self) -> bool:
        """Whether the user has set neither `resources.devices_per_process` nor any `transport` key."""
        # The defaults in a run folder's file count as set. Those of an Experiment object do not.
        keys = [key for key, one in {**self.settings, **self.dropped}.items() if self.text or one.is_written]
        return not any(key == "resources.devices_per_process" or key.startswith("transport.") for key in keys)
