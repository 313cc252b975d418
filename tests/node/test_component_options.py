"""Custom components keep their options and defaults when a release adds settings of the same names.

The names come from the current sections, so a new setting is covered without a change to this file.
"""

import tomllib
from pathlib import Path

import numpy as np
import pytest
import tomli_w

from coordinator.results.sink import GIVEN
from protocol.components.loader import call
from protocol.experiment.base.custom_component import PART_KEYS, PARTS
from protocol.experiment.base.reserved_keys import is_reserved
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import options_of
from protocol.experiment.files.toml_file import dump, load
from tests.support.rehearsal import rehearse

STORED = Path(__file__).parents[1] / "releases/stored"
RELEASE_0_2 = STORED / "format2/run/experiment.toml"
RELEASE_0_5 = STORED / "format5/buckets/run/experiment.toml"
"""The file of a run lists all settings of its release."""
WITH_FIRST_BUDGET_COMPONENT = ("harvest_joules", "capacity_joules")
NEEDS = {
    "budget.harvest_joules": ["budget.joules=1"],
    "radio.transceiver": ["radio.kind=analog"],
    "task.reward": ["task.kind=grpo", "data.kind=sums", "model.kind=deepseek", "model.size=pocket"],
}


class Called(BaseException):
    """Ends a run with the arguments of its component."""


def settings_after(release, section):
    earlier = {"options", *tomllib.loads(release.read_text()).get(section, {})}
    if section == "budget":
        earlier.update(WITH_FIRST_BUDGET_COMPONENT)
    names = Experiment.model_fields[section].annotation.model_fields
    return [name for name in names if name not in earlier]


def stored_with(folder, key, parameters, options, *, as_overrides=False):
    """Return an experiment with one component, after it has been written and read as for a resume."""
    section, name = key.split(".")
    first = "first, " if key in ("policy.kind", "radio.transceiver", "radio.channel", "data.encoder") else ""
    code = f"def part({first}{', '.join(parameters)}):\n    raise sys.modules['{__name__}'].Called(locals())"
    (folder / "own.py").write_text(f"import sys\n{code}")
    table = {name: ["own:part"] if key == "log.sinks" else "own:part"}
    overrides = ["devices=2", "rounds=1", *NEEDS.get(key, [])]
    if key == "data.encoder":
        np.savez(folder / "x.npz", x=np.zeros((40, 2)), y=np.arange(40) % 2)
        overrides += ["data.kind=table", f"data.file={folder / 'x.npz'}"]
    elif key not in ("data.kind", "task.reward"):
        overrides += ["data.kind=synthetic", "data.num_samples=40"]
    if key not in ("model.kind", "task.reward"):
        overrides += ["model.kind=mlp"]
    if as_overrides:
        overrides += [f"{section}.{option}={value}" for option, value in options.items()]
    else:
        table |= options
    (folder / "e.toml").write_text(tomli_w.dumps({section: table}))
    (folder / "stored.toml").write_text(dump(load(folder / "e.toml", overrides)))
    return load(folder / "stored.toml")


def received(experiment):
    """Return the arguments with which a run calls its component."""
    with pytest.raises(Called) as called:
        start(experiment)
    return called.value.args[0]


def start(experiment):
    if experiment.log.sinks:  # they run in processes of their own
        call("log.sinks", experiment.log.sinks[0], dict.fromkeys(GIVEN), options_of(experiment, "log"))
    rehearse(experiment)


@pytest.mark.parametrize("key", PART_KEYS)
@pytest.mark.parametrize(("value", "as_overrides"), [(16, False), ("mine", True)])
def test_options_named_like_later_settings_arrive(tmp_path, key, value, as_overrides):
    section, own = key.split(".")
    names = Experiment.model_fields[section].annotation.model_fields
    options = {name: value for name in names if not is_reserved(section, name) and name != own}
    if key == "data.encoder":  # it names the encoder's input
        del options["text"]
    if as_overrides and section == "data":  # these two have always been paths from the working directory
        options |= dict.fromkeys(("test_file", "schema_from"), str(tmp_path / value))
    experiment = stored_with(tmp_path, key, options, options, as_overrides=as_overrides)
    arguments = received(experiment)
    assert {name: arguments[name] for name in options} == options
    for name in options:
        assert getattr(getattr(experiment, section), name) == names[name].default


@pytest.mark.parametrize("key", [key for key in PART_KEYS if settings_after(RELEASE_0_5, key.split(".")[0])])
def test_defaults_named_like_later_settings_stay(tmp_path, key):
    section, own = key.split(".")
    names = [name for name in settings_after(RELEASE_0_5, section) if name != own]
    arguments = received(stored_with(tmp_path, key, [f"{name}='mine'" for name in names], {}))
    assert {name: arguments[name] for name in names} == dict.fromkeys(names, "mine")


@pytest.mark.parametrize("section", PARTS)
def test_no_later_setting_is_reserved(section):
    release = RELEASE_0_5 if section == "policy" else RELEASE_0_2
    assert not [name for name in settings_after(release, section) if is_reserved(section, name)]


@pytest.mark.parametrize("parameters", [["precision", "learning_rate=1", "proximal=1"], ["**settings"]])
def test_an_optimiser_still_gets_the_settings_of_release_0_6(tmp_path, parameters):
    arguments = received(stored_with(tmp_path, "training.optimiser", parameters, {"learning_rate": 0.3}))
    settings = arguments.get("settings", arguments)
    assert (settings["precision"], settings["learning_rate"], settings["proximal"]) == ("float32", 0.3, 0)
    assert settings.keys() & settings_after(RELEASE_0_5, "training") == {"precision"}


def test_an_optimiser_gets_a_precision_that_has_stayed_a_setting(tmp_path):
    """That happens if its parameters cannot be read from its file, as when a package re-exports it."""
    experiment = stored_with(tmp_path, "training.optimiser", ["precision='mine'"], {})
    training = experiment.training.model_copy(update={"precision": "bfloat16"})
    assert received(experiment.model_copy(update={"training": training}))["precision"] == "bfloat16"


def test_an_option_named_channel_may_have_a_colon(tmp_path):
    experiment = stored_with(tmp_path, "radio.path_loss", ["channel"], {"channel": "tr38901:uma"})
    assert received(experiment) == {"channel": "tr38901:uma"}
