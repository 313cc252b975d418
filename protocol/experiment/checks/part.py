"""A row of the table of traits: a feature, with what it needs of other settings and what it breaks."""

import reprlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from operator import attrgetter

from protocol.components.loader import short
from protocol.experiment.base.condition import Not, Wanted, comparison, is_wanted
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.base.trait import Reason, Trait
from protocol.experiment.unchecked import UncheckedExperiment

_DEFAULTS = UncheckedExperiment()


@dataclass(frozen=True)
class Part:
    """A setting with some of its values, the traits that it then needs, and those that it breaks."""

    when: str
    """Comparisons joined by `and`; messages name the first. A key alone means any value but its default."""
    instead: str = ""
    """A value of the key that needs and breaks less; empty: leave the key out."""
    needs: tuple[Trait, ...] = ()
    breaks: tuple[Trait, ...] = ()
    because: Mapping[Trait, Reason] = field(default_factory=dict)
    """The reason for each trait that it needs or breaks, if that is not the usual one."""
    only: Callable[[UncheckedExperiment], bool] | None = None
    """A further condition, which comparisons cannot express."""
    remedy: str = ""
    """Advice that does not follow from `instead`."""

    @property
    def key(self) -> str:
        """The setting that messages name."""
        return self.when.partition(" ")[0]

    @property
    def advice(self) -> str:
        """How to do without this part."""
        if not self.instead:
            return self.remedy or f"leave out {self.key}"
        return f"set {self.key} {'to' if ' ' in self.instead else '='} {self.instead}"

    def is_in(self, experiment: UncheckedExperiment) -> bool:
        """Say whether an experiment has this part."""
        for read, wanted in self._tests:
            if not is_wanted(read(experiment), wanted):
                return False
        return self.only is None or self.only(experiment)

    def setting(self, experiment: UncheckedExperiment) -> str:
        """Return the key with its value in an experiment."""
        match value := self._tests[0][0](experiment):
            case bool():
                return f"{self.key} = {value}".lower()
            case float():
                return f"{self.key} = {value:g}"
            case str() | int():
                return f"{self.key} = {short(str(value)) if is_custom(value) else value}"
            case tuple():
                return f"{self.key} = {reprlib.repr(list(value))}"
        return self.key

    @cached_property
    def _tests(self) -> list[tuple[Callable[[UncheckedExperiment], object], Wanted]]:
        return [_test(text) for text in self.when.split(" and ")]


def _test(text: str) -> tuple[Callable[[UncheckedExperiment], object], Wanted]:
    """Return a function that reads the setting of a comparison, and the wanted values."""
    key, wanted = comparison(text) if " " in text else (text, Not((attrgetter(text)(_DEFAULTS),)))
    if key not in ("attack.kind", "fault.kind"):
        return attrgetter(key), wanted
    tables = attrgetter(key.removesuffix(".kind"))  # one of them is enough
    return lambda e: next((one.kind for one in tables(e) if is_wanted(one.kind, wanted)), None), wanted
