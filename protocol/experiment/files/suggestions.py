"""Guesses which setting or value a user has meant, also by the names that PyTorch and Flower use."""

import re
from collections.abc import Collection, Iterable
from difflib import get_close_matches
from typing import Any

from pydantic import TypeAdapter, ValidationError

from protocol.experiment.base.custom_component import CUSTOM, PART_KEYS
from protocol.experiment.files.fields import all_fields, choices_of, settings_of

PRESETS = ("method", "radio.profile")
"""Settings that stand for several others, and are therefore not fields of an experiment."""
_COMMON_NAMES = {
    "aggregation.participation": "client_fraction fraction_fit fraction_train sample_fraction",
    "codec": "compression compressor quantisation quantization",
    "data": "datasets",
    "data.dirichlet_alpha": "alpha",
    "data.file": "data_dir data_path path root",
    "data.kind": "dataset",
    "data.partition": "partitioner",
    "devices": "clients n n_clients nodes np nproc nproc_per_node num_clients num_devices num_nodes "
    "num_partitions num_supernodes num_users replicas users world_size",
    "graph": "topology",
    "method": "algorithm server strategy",
    "radio": "channel channel_model wireless",
    "radio.ber": "bit_error_probability bit_error_rate",
    "radio.carrier_hz": "carrier_frequency frequency",
    "radio.max_attempts": "max_retries",
    "radio.noise_density_dbm_hz": "n0",
    "radio.packet_loss": "bler drop_probability drop_rate loss_rate packet_error_rate per",
    "radio.path_loss": "pathloss",
    "radio.path_loss_exponent": "path_loss pathloss",
    "resources.gpus": "accelerator cuda gpu num_gpus",
    "rounds": "communication_rounds epochs iterations max_epochs num_epochs num_rounds num_server_rounds",
    "task.kind": "criterion loss_fn",
    "training": "train trainer",
    "training.adamw_betas": "betas",
    "training.batch_size": "batch",
    "training.clip_norm": "max_grad_norm",
    "training.learning_rate": "lr",
    "training.local_epochs": "epochs max_epochs num_epochs",
    "training.optimiser": "optimizer",
    "training.precision": "amp dtype",
    "training.proximal": "mu proximal_mu",
    "training.schedule": "lr_scheduler scheduler",
    "transport.kind": "backend",
}
"""Setting or section -> the names that it has elsewhere."""
_AMBIGUOUS_NAMES = ("alpha", "mu", "path", "root")
"""Those of these names that mean something else in each section."""
_COMMON_VALUES = {
    "16qam": "qam16",
    "256qam": "qam256",
    "64qam": "qam64",
    "adam": "adamw",
    "aircomp": "analog",
    "all_reduce": "ring",
    "allreduce": "ring",
    "awgn": "none",
    "bf16": "bfloat16",
    "cpu": "none",
    "cuda": "all",
    "fp16": "float16",
    "fp32": "float32",
    "full": "complete",
    "fully_connected": "complete",
    "non_iid": "dirichlet",
    "noniid": "dirichlet",
    "ota": "analog",
    "over_the_air": "analog",
    "rice": "rician",
    "topk": "top_k",
}
_RADIOS = {"ble": "ble", "bluetooth": "ble", "ieee802154": "ieee802154", "zigbee": "ieee802154"}
_RADIOS |= {"lora": "lora", "wi_fi": "wifi", "wifi": "wifi"}
"""Name of a real radio -> its profile."""
_MIN_SIMILARITY = 0.7
"""Below this ratio of difflib, names match by chance, as `backend` and `trace` do."""
_MAX_SUGGESTED = 3
_NUMBER = r"[-+]?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][-+]?\d+)?"


def settings_called(name: str) -> list[str]:
    """Return the settings and sections that have a full name, a short name, or a name of another tool."""
    word = _normalised(name)
    known = [*PRESETS, *all_fields()]
    if word in known:
        return [word]
    if word == "clients":  # as other tools mean it; data.clients suits only some runs with a server
        return ["devices"]
    by_short_name = [key for key in known if key.endswith(f".{word}")]
    return by_short_name or [key for key, names in _COMMON_NAMES.items() if word in names.split()]


def value_settings_called(name: str) -> list[str]:
    """Return the one or two settings to which an option or a keyword of this name would give its value."""
    keys = [f"{key}.kind" if f"{key}.kind" in all_fields() else key for key in settings_called(name)]
    keys = [key for key in keys if not settings_of(key) and not key.startswith(("fault.", "attack."))]
    return keys if len(keys) <= 2 else []


def settings_meant(name: str, value: str | None) -> dict[str, str | None]:
    """Return the one or two settings that a name stands for, each with the value as that setting spells it.

    The value decides between similar names: `snr` is radio.snr_db for 5, but radio.snr for `given`.
    """
    word = _normalised(name)
    keys = value_settings_called(word)
    if value is None:
        return {key: "true" if _is_switch(key) else None for key in keys}
    if re.fullmatch(rf"{_NUMBER}([,:]{_NUMBER})*", value):
        # Not dBm, since a power without a unit may be in watts.
        with_unit = [key for key in all_fields() if re.search(rf"(^|\.){re.escape(word)}_(db|hz|m)$", key)]
        by_other_name = [key for key, names in _COMMON_NAMES.items() if word in names.split()]
        for found in (keys, with_unit, by_other_name):
            if numeric := [key for key in found if _takes_numbers(key)]:
                return dict.fromkeys(numeric, value)
    if word == "channel" and ":" not in value:  # other tools mean the radio or its fading
        keys = ["radio.kind"]
    if keys == ["radio.kind"]:
        if profile := _RADIOS.get(_normalised(value)):
            return {"radio.profile": profile}
        if _is_fading(value):
            keys = ["radio.fading"]
    keys = [key for key in keys if choice_meant(key, value)] or keys
    return {key: choice_meant(key, value) or value for key in keys}


def _is_switch(key: str) -> bool:
    return key in all_fields() and isinstance(all_fields()[key].default, bool)


def choice_meant(key: str, value: str) -> str:
    """Return the word of a setting for which a value is another spelling or name; empty if there is none."""
    choices = choices_of(all_fields()[key].annotation) if key in all_fields() else []
    word = _normalised(value)
    return next((one for one in (word, _COMMON_VALUES.get(word, word)) if one in choices), "")


def _is_fading(value: str) -> bool:
    return value != "none" and bool(choice_meant("radio.fading", value))


def _takes_numbers(key: str) -> bool:
    if key in PRESETS:
        return False
    annotation: Any = all_fields()[key].annotation
    try:
        TypeAdapter(annotation).validate_python(1)
    except ValidationError:
        return False
    return True


def _suggest_by_value(section: str, word: str, value: object) -> str:
    """Return a hint for an unknown name whose value leaves one setting, in this section or below it."""
    meant = settings_meant(word, str(value)) if isinstance(value, str | int | float) else {}
    if len(meant) != 1:
        return ""
    [(key, fitting)] = meant.items()
    if section and not key.startswith(f"{section}."):
        return ""
    if fitting == str(value):
        return f"did you mean {_seen_from(section, key)}?"
    return f'did you mean {key} = "{fitting}"?'


def suggest_key(section: str, name: str, known: Collection[str], value: object) -> str:
    """Return a hint for an unknown name in a section, which is empty at the top level."""
    if not section:
        known = {*known, "method", "stage", "variants"}
    word = _normalised(name)
    if word == "workers":
        return f"did you mean {_seen_from(section, 'resources.devices_per_process')}?"
    if word == "path" and "file" in known:
        return "did you mean 'file'?"
    for meant in (word, f"{word}s"):
        if meant in known and meant != name:
            return f"did you mean {meant!r}?"
    if hint := _suggest_by_value(section, word, value):
        return hint
    keys = settings_called(word)
    if not section:  # as [train], which is also the short name of model.train
        keys = [key for key in known if word in _COMMON_NAMES.get(key, "").split()] or keys
    is_other_word_for_kind = word in ("type", "scheme") or keys == [section]  # as graph.topology
    if is_other_word_for_kind and "kind" in known:
        return "did you mean 'kind'?"
    in_section = [key for key in keys if key.rpartition(".")[0] == section]
    if in_section or (section and word in _AMBIGUOUS_NAMES):
        keys = in_section
    if 0 < len(keys) <= _MAX_SUGGESTED:
        return f"did you mean {' or '.join(_seen_from(section, key) for key in keys)}?"
    known = sorted(set(known) - {name})
    containing = [one for one in known if f"_{word}_" in f"_{one}_"]
    if match := closest(word, known) or min(containing, key=len, default=""):
        return f"did you mean {match!r}?"
    return f"expected one of: {', '.join(known)}"


def suggest_for_section(section: str, value: object) -> str:
    """Return a hint for a value that stands in place of a section."""
    if section == "device":
        return 'choose the processor with resources.gpus = "all" or "none", or did you mean devices?'
    if isinstance(value, list):
        return f"write [{section}] with single brackets" if value and isinstance(value[0], dict) else ""
    if isinstance(value, str) and f"{section}.kind" in all_fields():
        key = f"{section}.kind"
        word = choice_meant(key, value)
        meant = key if word in ("", value) else f'{key} = "{word}"'
        return _other_setting(key, value) or f"did you mean {meant}?"
    if isinstance(value, bool) and (inner := settings_of(section)):
        return f"set one of them, such as {inner[0]}"
    return ""


def suggest_choice(key: str, value: object) -> str:
    """Return a hint for a value that is none of the words which a setting accepts; it may be empty."""
    if isinstance(value, int | float):
        numeric = [one for one in settings_meant(key.rpartition(".")[2], str(value)) if _takes_numbers(one)]
        if numeric and key not in numeric and numeric[0].startswith(key):
            return f"did you mean {numeric[0]}?"
    if not isinstance(value, str) or key not in all_fields():
        return ""
    if word := choice_meant(key, value):
        return f"did you mean {word!r}?"
    if other := _other_setting(key, value):
        return other
    if key in ("data.kind", "model.kind") or (key in PART_KEYS and "." in value):
        return f'name your own as "{CUSTOM}" (see `hearsay docs components`)'
    return ""


def suggest_list(value: object) -> str:
    """Return the list that a single value, or text such as `64,64`, stands for."""
    if isinstance(value, str) and re.fullmatch(rf"[(\[]?{_NUMBER}(, ?{_NUMBER})*,?[)\]]?", value):
        return f"[{', '.join(re.findall(_NUMBER, value))}]"
    return ""


def closest(word: str, known: Iterable[str]) -> str:
    """Return the known name that a misspelt one resembles most; empty if none is similar."""
    return next(iter(get_close_matches(word, list(known), n=1, cutoff=_MIN_SIMILARITY)), "")


def _other_setting(key: str, value: str) -> str:
    """Return a hint if a value belongs to another setting."""
    word = _normalised(value)
    if key == "aggregation.kind" and word.startswith("fed"):
        return 'named methods, such as method = "fedavg", are set outside of any section'
    if key in ("radio.kind", "radio.channel") and word in _RADIOS:
        return f'real radios are set by radio.profile = "{_RADIOS[word]}"'
    if key in ("radio.kind", "radio.channel") and _is_fading(value):
        return f'this channel is set by radio.fading = "{choice_meant("radio.fading", value)}"'
    if key == "data.kind" and word.endswith((".csv", ".parquet", ".xlsx", ".npz")):
        return f'for a table, set data.kind = "table" and data.file = {value!r}'
    return ""


def _seen_from(section: str, key: str) -> str:
    """Return how a message about one section names a setting."""
    home, _, name = key.rpartition(".")
    if home == section:
        return repr(name)
    return repr(key) if home else f"{key!r}, outside of any section"


def _normalised(name: str) -> str:
    return name.strip().lower().replace("-", "_")
