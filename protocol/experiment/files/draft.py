"""Merged settings with those that they imply, and without those that have no effect."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from operator import attrgetter

from pydantic import ValidationError

from protocol.errors import BadInput
from protocol.experiment.base.origins import Origin, Rank, Setting
from protocol.experiment.base.refusal import Refusal
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.explain import explain, invalid_keys, unknown_keys
from protocol.experiment.files.fields import names_key
from protocol.experiment.files.inactive import (
    Inactive,
    defaults,
    find_inactive,
    implied_by,
    is_default,
    is_equal,
    nested,
    unvalidated,
)
from protocol.experiment.files.recipe_parts import FALLBACKS
from protocol.experiment.files.resolve import InvalidSettings
from protocol.experiment.files.stack import METHOD, PROFILE, PROTECTED, Stack, is_protected
from protocol.stored.formats.settings import RELEASE, Release, former_defaults

_DEFAULTS = Experiment()


class Draft:
    """An experiment whose settings have been merged from all sources, but may still conflict.

    A setting implies another that it needs, if only one value would do: `radio.snr_db` alone implies
    `radio.snr = "given"`. A setting is dropped if a source of higher precedence, such as the command line,
    leaves that setting without effect.
    """

    def __init__(
        self, stack: Stack, source: str, release: Release, validated: Mapping[str, tuple[Setting, object]]
    ) -> None:
        """Create a draft from merged settings. `validated` maps keys to (setting, validated value) pairs."""
        self.stack = stack
        self._source = source
        self._release = release
        self._validated = validated
        self.defaults = defaults(release)
        former = Origin(Rank.FORMER, f"default of Hearsay {release}")
        settings = {key: Setting(value, former) for key, value in former_defaults(release).items()}
        settings |= stack.settings | _implied(stack, source)
        self.effective = replace(
            stack, settings=settings, names=dict(stack.names), dropped=dict(stack.dropped)
        )
        """The settings with the implied ones, and without the dropped ones."""
        self.unused: dict[str, Inactive] = {}
        """The settings that have no effect, although no higher layer is the cause."""
        self._drop_inactive()

    @classmethod
    def validate(cls, stack: Stack, source: str, release: Release = RELEASE) -> "Draft":
        """Check each value's type and range, and return a draft. Raises BadInput listing all errors."""
        try:
            checked = Experiment.restore(nested(stack.values))
        except ValidationError as error:
            unused = cls(stack, source, release, {})._unused_beside(invalid_keys(error))
            errors = [*explain(error), *sorted(found.text for found in unused.values())]
            raise InvalidSettings(source, errors, [*unused, *unknown_keys(error)]) from error
        validated = {key: (one, attrgetter(_field(key))(checked)) for key, one in stack.settings.items()}
        return cls(stack, source, release, validated)

    def with_stack(self, stack: Stack) -> "Draft":
        """Return a draft of the merged settings in `stack`. New values are trusted and not validated."""
        return Draft(stack, self._source, self._release, self._validated)

    @cached_property
    def values(self) -> dict[str, object]:
        """The validated value of each setting that is not dropped."""
        values = {}
        for key, setting in self.effective.settings.items():
            seen, value = self._validated.get(key, (None, None))
            values[_field(key)] = value if seen is setting else setting.value
        return values

    @cached_property
    def experiment(self) -> Experiment:
        """The experiment built from the settings that have an effect, not yet checked for conflicts."""
        return unvalidated(
            _DEFAULTS, {key: one for key, one in self.values.items() if key not in self.unused}
        )

    @cached_property
    def refusals(self) -> list[Refusal]:
        """The validation errors caused by conflicts between the draft's settings."""
        return self.experiment.refusals()

    def objections(self) -> Iterator[Sequence[str]]:
        """Yield a list of keys for each error in the draft. To fix the error, one key must change."""
        for key, found in self.unused.items():
            setting = (self.effective.names | self.effective.settings)[key]
            if setting.rank < Rank.FILE:
                yield [key]
                continue
            # Skip the causes that would still leave the setting without effect after they have given way.
            implied = _implied(Stack({key: setting}), self._source)
            instead = {**defaults(), **FALLBACKS, **{name: one.value for name, one in implied.items()}}
            values = {**instead, **self.effective.values}
            after = {one: find_inactive(values | {one: instead[one]}, _field(key)) for one in found.causes}
            yield [cause for cause, still in after.items() if not still or cause not in still.causes]
        yield from (refusal.keys for refusal in self.refusals)

    def finish(self, *, may_drop_all: bool = False) -> Experiment:
        """Return the experiment, or raise BadInput listing all conflicts and all settings without effect.

        With `may_drop_all`, it is no error if an override drops a protected setting on another topic.
        """
        errors = [refusal.message for refusal in self.refusals]
        errors += sorted(found.text for found in self.unused.values())
        errors += [] if may_drop_all else self.effective.refused_drops()
        if not errors:
            return self.experiment
        values = self.effective.values
        causes = {key: {one: values.get(one) for one in found.causes} for key, found in self.unused.items()}
        omissible = [key for key in causes if may_drop_all or not is_protected(key, causes[key])]
        raise InvalidSettings(self._source, errors, omissible)

    def _drop_inactive(self) -> None:
        stack = self.effective
        complete = {**defaults(), **stack.values}
        dropped: dict[str, dict[str, object]] = {}
        for key, setting in (stack.names | stack.settings).items():
            is_known = _field(key) in defaults() or key == PROFILE
            if not is_known or key.startswith("theory."):  # plans read the theory in any case
                continue
            # A default needs no effect in a file, nor in an override that switches off a protected setting.
            is_harmless = key in defaults() and (setting.rank <= Rank.NAME or key in PROTECTED)
            if is_harmless and is_equal(setting.value, defaults()[key]):
                continue
            if found := find_inactive(complete, _field(key)):
                causes = stack.overruling(setting, found.causes)
                is_fallback = setting.rank is Rank.RULE and key in FALLBACKS
                is_implied = (
                    setting.rank is Rank.FORMER or is_fallback or setting.origin.by not in ("", METHOD)
                )
                if (
                    causes
                    or is_implied
                    or key in stack.optional
                    or (is_harmless and is_default(key, setting.value))
                ):
                    dropped[key] = causes
                else:
                    self.unused[key] = found
        for key, causes in dropped.items():
            stack.drop(key, causes)

    def _unused_beside(self, invalid: Sequence[str]) -> dict[str, Inactive]:
        """Return the settings without effect, unless an invalid value or a preset may be the cause."""
        doubtful = [
            *invalid,
            *(key for key, one in self.effective.settings.items() if one.rank is Rank.RECIPE),
        ]
        return {
            key: found
            for key, found in self.unused.items()
            if not names_key([key], *doubtful) and not names_key(doubtful, *found.causes)
        }


def _field(key: str) -> str:
    """Return the key of the field that holds a setting; one field has all options of a section."""
    section, options, _ = key.partition(".options.")
    return f"{section}.options" if options else key


def _implied(stack: Stack, source: str) -> dict[str, Setting]:
    """Return the settings that other settings imply, such as `radio.snr = "given"` for `radio.snr_db`.

    Raises BadInput if two settings from the same source, such as the file, imply different values.
    """
    implied: dict[str, Setting] = {}
    values = stack.values
    waiting = [
        (key, one.rank)
        for key, one in stack.settings.items()
        if one.rank > Rank.STORED
        and one.value != ""
        and key not in stack.optional
        and not (one.origin.by and is_default(key, one.value))
    ]
    while waiting:
        key, rank = waiting.pop(waiting.index(max(waiting, key=lambda one: one[1])))
        for needed, value in implied_by(key, values).items():
            before = implied.get(needed) or stack.settings.get(needed)
            if before is None or (before.rank is Rank.STORED and rank > Rank.FILE):
                implied[needed] = Setting(value, Origin(rank, "", by=key))
                waiting.append((needed, rank))
            elif needed in implied and before.rank == rank >= Rank.FILE and before.value != value:
                raise BadInput(
                    f"{source}: {before.origin.by}, {key}: need different values of {needed}; keep one"
                )
    return implied
