"""A request is an experiment file with overrides. This module divides it into layers."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from protocol.errors import BadInput, nearest
from protocol.experiment.base.origins import Origin, Rank, Setting
from protocol.experiment.files import stages, variants
from protocol.experiment.files.fields import settings_in
from protocol.experiment.files.inactive import defaults, is_equal
from protocol.experiment.files.methods import METHODS
from protocol.experiment.files.recipe_parts import WORDS
from protocol.experiment.files.stack import METHOD
from protocol.experiment.files.toml_text import Document, key_of, parse_override, parse_value
from protocol.stored.formats.settings import Release

type Layer = dict[str, Setting]

RECIPE = "recipe"
FINE_TUNING = "fine-tuning"
"""The name of the stage that a method adds."""
FINE_TUNING_SHARE = 0.1
"""The fraction of each energy and time budget that is reserved for local fine-tuning."""
FIRST_WITH_LAYERS = Release(0, 12)
"""In the folders of earlier releases, a stage is a part of the file, and an override may drop any setting."""


class Request(NamedTuple):
    """The settings requested for one run, as layers in order of increasing priority.

    A layer is one source of settings, such as the file, a variant or the command line.
    """

    document: Document
    layers: list[Layer]
    source: str
    """The beginning of its error messages."""
    listed: Sequence[str]
    """The entries of the recipe, including those whose settings the user has changed."""
    stage: str = ""
    budget_share: float = 1.0
    """The share of the budgets that this stage may spend; less than 1 if a method adds a stage."""

    @classmethod
    def read(
        cls, document: Document, overrides: Sequence[str], swept: Sequence[str] = (), source: str = ""
    ) -> "Request":
        """Group a file's settings, `KEY=VALUE` overrides and sweep values by source; raises BadInput."""
        stage, overrides = stages.split_stage(overrides)
        variant = variants.chosen_variant(document, [*overrides, *swept])
        source = source or (f"{document} with --set" if overrides or swept else str(document))
        source += f": stage {stage}" if stage else ""
        if variant and variants.KEY not in map(key_of, swept):  # a sweep names the values of its axes itself
            source += f": variant {variant.name}"

        common = {key: one for key, one in document.table.items() if key not in (stages.KEY, variants.TABLE)}
        written = dict(settings_in(common))
        fine_tuning = _fine_tuning(document, [*overrides, *swept])
        upper = [
            _stage_layer(document, variant, stage, written, fine_tuning),
            _layer(variant.settings.items(), _variant_origin(variant)) if variant else {},
            _layer(map(parse_override, overrides), Origin(Rank.OVERRIDE, "override")),
            _layer(map(parse_override, swept), Origin(Rank.SWEPT, "axis of the sweep")),
        ]
        upper = sorted(filter(None, upper), key=lambda layer: next(iter(layer.values())).rank)
        listed = written.pop(RECIPE, [])
        for layer in upper:
            if variants.KEY in layer and layer[variants.KEY].rank >= Rank.OVERRIDE:
                del layer[variants.KEY]
            listed = layer.pop(RECIPE).value if RECIPE in layer else listed
        if not isinstance(listed, list) or not all(isinstance(one, str) and "=" in one for one in listed):
            raise BadInput(
                f'{source}: {RECIPE}: expected a list of settings, as in ["training.schedule=cosine"]'
            )
        layers = [_file_layer(document, written, listed, source), *upper]
        share = FINE_TUNING_SHARE if stage == FINE_TUNING else 1 - FINE_TUNING_SHARE
        return cls(document, layers, source, listed, stage, share if fine_tuning else 1.0)

    @property
    def recipe(self) -> dict[str, object]:
        """The settings that were chosen automatically for the file and that the user has not edited."""
        return {key: one.value for key, one in self.layers[0].items() if one.rank is Rank.RECIPE}

    def without_stage(self) -> "Request":
        """Return the request for the settings that all stages share."""
        name = f"{stages.KEY} {self.stage}"
        return self._replace(
            layers=[{k: s for k, s in one.items() if s.origin.place != name} for one in self.layers]
        )


def stage_names(document: Document, overrides: Sequence[str]) -> list[str]:
    """Return the names of the stages to run in turn; empty without stages, or if an override selects one."""
    if stages.split_stage(overrides)[0]:
        return []
    variant = variants.chosen_variant(document, overrides)
    return list(_stages(document, variant, _fine_tuning(document, overrides)))


def _fine_tuning(document: Document, overrides: Sequence[str]) -> Mapping[str, object]:
    """Return the settings of the fine-tuning stage that the selected method appends; empty if it has none."""
    variant = variants.chosen_variant(document, overrides)
    named = dict(parse_override(one) for one in overrides if key_of(one) == METHOD)
    name = {**document.table, **(variant.settings if variant else {}), **named}.get(METHOD)
    return METHODS[name].fine_tuning if isinstance(name, str) and name in METHODS else {}


def _stages(
    document: Document, variant: variants.Variant | None, fine_tuning: Mapping[str, object]
) -> Mapping[str, Mapping[str, object]]:
    if variant and variant.stages is not None:
        written = variant.stages
    else:
        written = stages.stages_of(document.table, str(document))
    if not fine_tuning:
        return written
    # Without a model to start from, a stage continues the one before it.
    return {**(written or {"federated": {}}), FINE_TUNING: {**fine_tuning, "model.start_from": ""}}


def _layer(settings: Iterable[tuple[str, object]], origin: Origin) -> Layer:
    layer: Layer = {}
    for key, value in settings:
        layer.pop(key, None)  # the order decides between a section and its keys
        layer[key] = Setting(value, origin)
    return layer


def _variant_origin(variant: variants.Variant) -> Origin:
    return Origin(Rank.VARIANT, f"{variants.KEY} {variant.name}", f"{variants.TABLE}.{variant.name}.")


def _file_layer(
    document: Document, written: Mapping[str, object], listed: Sequence[str], source: str
) -> Layer:
    """Return the file's settings. Automatic choices and stored defaults get a lower priority than others."""
    layer = _layer(written.items(), Origin(Rank.FILE, "", ""))
    if document.is_spelled_out:
        usual, stored = defaults(document.release), Origin(Rank.STORED, "stored default", "")
        layer |= {key: Setting(one, stored) for key, one in written.items() if is_equal(one, usual.get(key))}
    for entry in listed:
        key, _, text = map(str.strip, entry.partition("="))
        if key not in defaults() and key != METHOD:
            raise BadInput(f"{source}: {RECIPE}: unknown setting {key!r}; {nearest(key, defaults())}")
        value = parse_value(text)
        if written.get(key, defaults().get(key)) == value and value in WORDS.get(key, [value]):
            layer[key] = Setting(written.get(key, value), Origin(Rank.RECIPE, RECIPE, ""))
    return layer


def _stage_layer(
    document: Document,
    variant: variants.Variant | None,
    name: str,
    common: Mapping[str, object],
    fine_tuning: Mapping[str, object],
) -> Layer:
    """Return the settings of the chosen stage; raises BadInput if there are stages and none is chosen."""
    known = _stages(document, variant, fine_tuning)
    if name not in known:
        if name:
            reason = f"unknown stage; {nearest(name, known)}" if known else "the file has no [[stage]]"
            raise BadInput(f"{document}: stage = {name}: {reason}")
        if known:
            what = "its method runs in stages" if fine_tuning else "has stages"
            raise BadInput(f"{document}: {what}; choose one by --set stage=NAME: {', '.join(known)}")
        return {}
    number = list(known).index(name) + 1
    rank, table = Rank.STAGE if document.behaves_as >= FIRST_WITH_LAYERS else Rank.FILE, ""
    if variant and variant.stages is not None:
        rank, table = Rank.VARIANT_STAGE, str(_variant_origin(variant).table)
    own = dict(settings_in(known[name])) | {"name": f"{common.get('name', 'run')}-{name}"}
    for key, value in own.items():
        if isinstance(value, dict) and isinstance(before := common.get(key), dict):  # one end of a range
            own[key] = before | value
    layer = _layer(own.items(), Origin(rank, f"{stages.KEY} {name}", f"{table}{stages.KEY}.{number}."))
    if fine_tuning and name == FINE_TUNING:  # an override of the rounds is meant for the earlier stage
        layer |= _layer(known[name].items(), Origin(Rank.METHOD_STAGE, f"{stages.KEY} {name}"))
    if number < len(known):  # later stages need unseen test rows
        layer.setdefault(
            "validation.final_rounds", Setting(0, Origin(min(rank, Rank.STAGE), f"{stages.KEY} {name}"))
        )
    return layer
