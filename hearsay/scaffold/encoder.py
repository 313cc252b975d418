"""The encoder that `hearsay init --data` chooses, keeps from an earlier run, or recommends."""
# See docs/decisions/data.md#encoders

from collections.abc import Sequence
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field
from pathlib import Path

from coordinator.launch.describe import advise
from protocol.data.spelling import as_setting, listed, shown
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.recipe import put_
from protocol.experiment.files.toml_text import dotted_items, parse_value
from protocol.stored.evaluated_run import start_folder
from protocol.stored.reading import stored_experiment

KEY = "data.encoder"
FOR_TEXTS = "sentence-transformers/all-MiniLM-L6-v2"
FOR_IMAGES = "facebook/dinov2-small"
_RECOMMENDATION = (
    "note: {}, a pretrained encoder is usually better; it downloads about 90 MB and needs the extra "
    "`pretrained`: add --set data.encoder_model={}"
)


@dataclass(frozen=True)
class EncoderChoice:
    """Settings by dotted keys, and lines for the user."""

    recipe: Table = field(default_factory=dict)
    """The settings that give way to later ones."""
    fixed: Table = field(default_factory=dict)
    notes: tuple[str, ...] = ()

    def applied_to(self, table: Table) -> Table:
        """Return a copy of an experiment's table with these settings."""
        table = deepcopy(table)
        for key, value in (self.recipe | self.fixed).items():
            put_(table, key, value)
        return table


def choose_encoder(table: Table, overrides: Sequence[str]) -> EncoderChoice:
    """Return what suits the samples of a first experiment, unless the overrides decide; raises BadInput."""
    pairs = (one.partition("=") for one in overrides)
    given = dict(dotted_items({key.strip(): parse_value(text) for key, _, text in pairs}))
    if "model.name" in given or given.get("model.kind") == "pretrained":
        return EncoderChoice()
    if given.keys() & {KEY, "data.encoder_model"}:
        return EncoderChoice() if "data.text" in given else _with_sole_text(_experiment(table, overrides))
    if "model.start_from" in given:
        return _of_earlier_run(
            table, [one for one in overrides if one.strip().startswith("model.start_from")]
        )
    if "data.text" in given:
        return _for_texts({})
    experiment = _experiment(table, overrides)
    if experiment.data.kind == "image_folder" and "model.kind" not in given:
        return EncoderChoice(notes=(_RECOMMENDATION.format("with few images", FOR_IMAGES),))
    if experiment.data.kind != "table" or experiment.has_script or experiment.data.schema_from:
        return EncoderChoice()
    advice = advise(experiment)
    if advice.are_signals and experiment.model.kind in ("mlp", "tabular"):
        note = (
            "note: the samples are taken for signals, so the model gets their statistics and band energies; "
            "for the raw values, add --set data.encoder=none"
        )
        return EncoderChoice({KEY: "signal"}, notes=(note,))
    if text := advice.sole_text:
        return _for_texts({"data.text": text}, f"column {shown(text)}, the only input, ")
    if not advice.texts:
        return EncoderChoice()
    remedy = f"set data.text = {as_setting(advice.texts[:2])}"
    if not advice.has_features:
        raise BadInput(f"{experiment.data.file}: has only texts, in {listed(advice.texts)}; {remedy}")
    note = (
        "note: free text is left out, since a model can reveal its words; to learn from it, run init again, "
        f"and {remedy}"
    )
    return EncoderChoice(notes=(note,))


def make_encoder_relative_(data: Table, folder: Path) -> None:
    """Name the files of an encoder in the experiment's folder so that containers find them, too."""
    for name in ("encoder", "encoder_model"):
        if isinstance(path := data.get(name), str) and Path(path).is_relative_to(folder):
            data[name] = f"./{Path(path).relative_to(folder)}"  # which no model of the hub is called


def _with_sole_text(experiment: Experiment) -> EncoderChoice:
    """Return the column for an encoder that the user has named, if a text is the only input."""
    data = experiment.data
    takes_texts = data.kind == "table" and data.encoder not in ("none", "signal")
    text = advise(experiment).sole_text if takes_texts and not data.is_array else ""
    return EncoderChoice(fixed={"data.text": text} if text else {})


def _for_texts(fixed: Table, subject: str = "data.text ") -> EncoderChoice:
    note = (
        f'note: {subject}is hashed (data.encoder = "hashing"); no word is sent, but the weights of the model '
        "can reveal words"
    )
    notes = (note, _RECOMMENDATION.format("for English texts", FOR_TEXTS))
    return EncoderChoice({KEY: "hashing"}, fixed, notes)


def _of_earlier_run(table: Table, overrides: Sequence[str]) -> EncoderChoice:
    """Return the encoder of `model.start_from`, whose weights fit no other."""
    with suppress(BadInput):  # it is no run, or reading the data explains the error
        data = stored_experiment(start_folder(_experiment(table, overrides))).data
        if data.has_encoder:
            names = {"encoder", "encoder_model", "encoder_image_size", "text", "image_size"}
            kept = data.model_dump(mode="json", include=names, exclude_defaults=True)
            kept |= data.model_dump(mode="json")["options"] if is_custom(data.encoder) else {}
            note = f"note: {KEY} is that of model.start_from"
            return EncoderChoice(fixed={f"data.{name}": one for name, one in kept.items()}, notes=(note,))
    return EncoderChoice()


def _experiment(table: Table, overrides: Sequence[str]) -> Experiment:
    """Return the experiment before its task is known; some settings need a regression. Raises BadInput."""
    try:
        return _with_overrides(table, overrides)
    except BadInput as for_classes:
        try:
            return _with_overrides(table | {"task": {"kind": "regression"}}, overrides)
        except BadInput:
            raise for_classes from None


def _with_overrides(table: Table, overrides: Sequence[str]) -> Experiment:
    return with_overrides(table, overrides, source="--set", tell=lambda _: None)
