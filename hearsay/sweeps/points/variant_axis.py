"""The variants of an experiment file in a sweep: the axis `variant`, and their own candidates."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from hearsay.sweeps.points.axes import Axis, Texts, check_size
from protocol.errors import BadInput
from protocol.experiment.files.finding import read_experiment
from protocol.experiment.files.toml_text import TomlSource, format_value, key_of, parse_value
from protocol.experiment.files.variants import ALL, KEY, Variant, find_variant, read_variants
from protocol.host.notes import note


@dataclass(frozen=True)
class SweptVariants:
    """The variants among which the overrides or an axis of a sweep choose."""

    known: Mapping[str, Variant]
    overrides: Sequence[str]
    source: str

    @classmethod
    def read(cls, file: TomlSource, overrides: Sequence[str] = ()) -> "SweptVariants":
        """Read the variants of an experiment file; raises BadInput."""
        return cls(read_variants(read_experiment(file)), overrides, str(file))

    def of(self, texts: Texts) -> Variant | None:
        """Return the variant of the point with these values of the axes; raises BadInput."""
        swept = [f"{KEY}={texts[KEY]}"] if KEY in texts else []
        return find_variant(self.known, [*self.overrides, *swept], self.source)

    def spelled_out(self, axis: Axis) -> Axis:
        """Return the names of all variants for `variant=all`, and any other axis as it is."""
        is_all = axis.key == KEY and [parse_value(text) for text in axis.texts] == [ALL]
        return Axis(KEY, tuple(map(format_value, self.known))) if is_all and self.known else axis

    def checked_axes(self, axes: Sequence[Axis], tuned: Sequence[Axis]) -> list[Axis]:
        """Return the axes with `variant=all` spelled out; raises BadInput if the sweep changes a variant."""
        if any(axis.key == KEY for axis in tuned):
            raise BadInput(f"{KEY}: cannot be tuned, since variants are compared; make it an axis")
        axes = [self.spelled_out(axis) for axis in axes]
        check_size(axes, " ".join(axis.key for axis in axes))
        choices = [{KEY: text} for axis in axes if axis.key == KEY for text in axis.texts]
        for variant in filter(None, map(self.of, choices or [{}])):
            fixed = [*map(key_of, self.overrides), *(axis.key for axis in axes)]
            variant.refuse_changes([*fixed, *(axis.key for axis in tuned)])
            if variant.candidates and not tuned:
                note(f"note: the candidates of the variant {variant.name} are only tried with --tune")
            elif both := [key for key in variant.candidates if key in fixed]:
                raise BadInput(f"{both[0]}: the variant {variant.name} tunes it; remove one of the two")
        return axes


def with_own_candidates(tuned: Sequence[Axis], variant: Variant | None) -> list[Axis]:
    """Return the tuned settings of all variants, with the settings and values that one variant adds."""
    if variant is None:
        return list(tuned)
    texts = {axis.key: list(axis.texts) for axis in tuned}
    for key, values in variant.candidates.items():
        common = [parse_value(text) for text in texts.setdefault(key, [])]
        texts[key] += [variant.text(key, value) for value in values if value not in common]
    return [Axis(key, tuple(its)) for key, its in texts.items()]
