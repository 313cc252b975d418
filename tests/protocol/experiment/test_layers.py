"""A request is resolved from its layers: what replaces or drops what, and where values came from."""

import json
import re
import tomllib
from dataclasses import replace

import numpy as np
import pytest
from typer.testing import CliRunner

import hearsay
from hearsay.cli.app import app
from hearsay.scaffold.project import read_example
from node.learning.privacy.accountant import sampling_rate
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.descriptions import choices
from protocol.experiment.files.fields import all_fields
from protocol.experiment.files.finding import read_experiment
from protocol.experiment.files.inactive import (
    defaults,
    flat,
    inactive,
    is_equal,
    without_inactive,
)
from protocol.experiment.files.origins import describe_origins
from protocol.experiment.files.recipe import entries
from protocol.experiment.files.toml_file import dump, load, load_stages
from protocol.experiment.files.toml_text import TomlText, dotted_items, key_lines, key_of
from protocol.host.notes import note
from protocol.stored.formats.settings import Release

TABLE = 'data.file = "rows.csv"\ndata.label = "y"\n'
DEFENDED = 'graph.kind = "complete"\naggregation.rule = "median"\nradio.snr_db = 40\n'
SECURE = 'aggregation.secure = true\nradio.kind = "ideal"\nruntime.site_files = "local"\n'


@pytest.fixture
def loaded(capsys):
    """Return a function that loads a text, and returns its experiment and the keys that its note drops."""

    def loaded(text, *overrides, swept=()):
        note.cache_clear()
        experiment = load(TomlText(text), overrides, swept)
        lines = [
            line
            for line in capsys.readouterr().err.splitlines()
            if re.match(r".*note: [\w.]+ = .* drops", line)
        ]
        assert len(lines) <= 1
        return experiment, {
            key for line in lines for keys in re.findall("drops ([^;]+)", line) for key in keys.split(", ")
        }

    return loaded


@pytest.mark.parametrize("seed", range(4))
def test_every_value_has_an_origin_and_no_written_one_vanishes_silently(loaded, seed):
    rng = np.random.default_rng(seed)
    words = [{key: word} for key in ("method", "radio.profile", *all_fields()) for word in choices(key)]
    numbers = {"radio.snr_db": 9, "budget.joules": 5, "training.momentum": 0.5, "codec.share": 0.02}
    often = [
        *({key: value} for key, value in numbers.items()),
        {"radio.kind": "ideal"},
        {"aggregation.kind": "none"},
    ]
    files = ["", TABLE, DEFENDED, read_example("")[0], dump(load(TomlText(TABLE)))]
    num_valid = num_dropping = 0
    for _ in range(150):
        text = files[rng.integers(len(files))]
        overrides = [entry for pool in (words, often) for entry in entries(rng.choice(pool))]
        try:
            experiment, dropped = loaded(text, *overrides)
        except BadInput:
            continue
        case, values = (text, overrides), flat(experiment)
        num_valid, num_dropping = num_valid + 1, num_dropping + bool(dropped)
        # Only the written values were validated, so this checks those that Hearsay has added.
        assert (
            Experiment.model_validate(experiment.model_dump()) == experiment == without_inactive(experiment)
        ), case
        assert flat(hearsay.load_experiment(experiment)) | {"recipe": ()} == values | {"recipe": ()}, case
        changed = {key for key, value in values.items() if value != defaults()[key]}
        unset = {"recipe", "rounds"} if experiment.has_script else {"recipe"}  # its loop ends the run
        assert changed - unset <= describe_origins(experiment).keys(), case
        written = dict(dotted_items(tomllib.loads(text)))
        for key in written.keys() & values.keys() - {
            "recipe",
            "data.file",
            *map(key_of, (*overrides, *written.get("recipe", ()))),
        }:
            is_kept = is_equal(written[key], values[key]) or is_equal(written[key], defaults()[key])
            assert is_kept or key in dropped, (key, case)
    assert num_valid > 50
    assert num_dropping > 3


@pytest.mark.parametrize(
    ("text", "override", "keys"),
    [
        (
            'radio.fading = "rician"\nradio.rician_k = 7',
            "radio.kind=ideal",
            {"radio.fading", "radio.rician_k"},
        ),
        ('graph.kind = "complete"', "aggregation.kind=server", {"graph.kind"}),
        ('radio.profile = "ble"', "radio.kind=ideal", {"radio.profile"}),
        ("privacy.secret = false", "rounds=3", set()),
        ("radio.snr_db = 3", "radio.packet_loss=0.1", {"radio.snr_db"}),
        ('method = "fedprox"\ntraining.proximal = 0.3', "method=dpsgd", {"training.proximal"}),
        ('method = "choco"', "aggregation.kind=none", {"codec.kind", "aggregation.step"}),
        ("training.momentum = 0.5", "training={batch_size=4}", {"training.momentum"}),
        (DEFENDED, "aggregation.kind=none", {"graph.kind", "aggregation.rule", "radio.snr_db"}),
        (SECURE, "aggregation.kind=none", {"aggregation.secure", "radio.kind"}),
        ('policy.kind = "random"', "aggregation.kind=none", {"policy.kind"}),
        (
            "privacy.noise_multiplier = 1\nprivacy.clip_norm = 3",
            "privacy.noise_multiplier=0",
            {"privacy.clip_norm"},
        ),
    ],
)
def test_an_override_drops_the_parameters_of_what_it_replaces(loaded, text, override, keys):
    assert loaded(text, override)[1] == keys
    assert loaded(text, swept=[override])[1] == keys


@pytest.mark.parametrize(
    "override", ["radio.kind=analog", "aggregation.kind=tree", "method=diloco", 'aggregation={kind="server"}']
)
def test_a_defence_is_dropped_only_by_the_variant_that_the_refusal_shows(loaded, override):
    with pytest.raises(BadInput, match=r"aggregation\.rule") as refused:
        loaded(DEFENDED, override)
    lines = re.search("write (.*) together", str(refused.value))[1].split(" and ")
    experiment, _ = loaded("\n".join([DEFENDED, "[variants.A]", *lines]), "variant=A")
    assert experiment.aggregation.rule == "weighted_mean"
    begun = replace(read_experiment(TomlText(DEFENDED)), begun_by=Release(0, 11))
    assert load(begun, [override, "data.test_mix=auto"]) == experiment


def test_a_stage_that_would_drop_a_defence_is_named():
    with pytest.raises(BadInput, match=r"add aggregation\.rule = .* to stage b$"):
        load_stages(TomlText(DEFENDED + 'stage = [{name = "a"}, {name = "b", radio.kind = "analog"}]'))


def test_spelled_out_defaults_give_way_as_open_settings_do(loaded):
    stored = dump(loaded("")[0])
    for override in (
        "radio.kind=analog",
        "training.optimiser=adamw",
        "aggregation.participation=0.5",
        "method=lead",
    ):
        assert loaded(stored, override) == loaded("", override)
    insisting = dump(loaded('training.optimiser = "adamw"\ntraining.learning_rate = 0.1')[0])
    assert loaded(insisting, "seed=2")[0].training.learning_rate == 0.1


def test_a_loaded_experiment_keeps_its_request():
    loaded = hearsay.load_experiment({"codec.kind": "top_k"})
    assert hearsay.load_experiment(loaded, {"codec.share": 0.01}).aggregation.step == 0.02
    edited = loaded.model_copy(update={"codec": loaded.codec.model_copy(update={"share": 0.2})})
    assert hearsay.load_experiment(edited) == edited


def test_a_request_is_validated_once_and_python_values_are_not_parsed(monkeypatch):
    calls = []
    validate = Experiment.model_validate
    monkeypatch.setattr(
        Experiment, "model_validate", lambda *args, **more: calls.append(1) or validate(*args, **more)
    )
    load(TomlText(TABLE), ["method=gradient_tracking", "budget.joules=inf"])
    assert len(calls) == 1
    monkeypatch.setattr(tomllib, "loads", None)
    assert hearsay.load_experiment({"graph": {"kind": "complete"}}, {"rounds": 3}).rounds == 3


STAGES = """
aggregation.kind = "server"
radio.snr_db = 9
[[stage]]
name = "together"
method = "dpsgd"
[[stage]]
name = "alone"
aggregation = { kind = "none" }
[variants."No tuning"]
stage = []
[variants.Own]
aggregation.kind = "tree"
[[variants.Own.stage]]
name = "first"
[[variants.Own.stage]]
name = "second"
aggregation.kind = "none"
"""


def test_a_stage_is_a_layer_and_a_variant_may_have_its_own():
    def kinds(*overrides):
        return {name: one.aggregation.kind for name, one in load_stages(TomlText(STAGES), overrides).items()}

    assert kinds() == kinds("radio.fading=rician") == {"together": "gossip", "alone": "none"}
    assert kinds("method=choco") == {"together": "gossip", "alone": "none"}
    assert kinds("variant=No tuning") == {}
    assert kinds("variant=Own") == {"first": "tree", "second": "none"}
    with pytest.raises(BadInput, match=r"graph\.radius_m"):
        kinds("graph.kind=ring", "graph.radius_m=3")


def test_origins_name_the_line_the_override_the_method_or_the_rule(tmp_path):
    (tmp_path / "e.toml").write_text(TABLE + STAGES)
    words = ["plan", str(tmp_path / "e.toml"), "--settings", "--set", "rounds=3", "--set", "variant=Own"]
    first = CliRunner().invoke(app, words).stdout.partition("# stage second")[0]
    assert tomllib.loads(first)["radio"] == {"snr": "given", "snr_db": 9}
    said = CliRunner().invoke(app, [*words, "--json"]).stdout
    origins = {(one["stage"], one["setting"]): one["origin"] for one in json.loads(said)}
    assert origins["first", "data.label"] == "line 2"
    assert origins["first", "rounds"] == "override"
    assert origins["first", "radio.snr"] == "implied by radio.snr_db"
    assert origins["first", "data.kind"] == "default, since data.label is set"
    assert origins["first", "aggregation.kind"] == "variant Own, line 15"
    assert origins["second", "aggregation.kind"] == "stage second, line 20"
    ranged = load(TomlText("\n[device.cpu_hz]\nlow = 1\nhigh = 2"))
    assert describe_origins(ranged)["device.cpu_hz"][1] == "line 3"
    assert ("second", "radio.snr_db") not in origins
    assert describe_origins(load(TomlText('method = "choco"')))["codec.kind"] == ("top_k", "method = choco")


def test_lines_of_keys():
    text = 'a = [\n  [1, 2],\n]\n"b c" . d = 1 # [x]\r\n[[t]]\n[[t]]\n[t.u]  # v = 1\nw = {x = 1}'
    assert key_lines(text) == {"a": 1, "b c.d": 4, "t": 5, "t.2.u.w": 8}


def test_a_round_on_a_table_is_one_epoch_but_at_most_20_steps():
    def training(*overrides, begun_by=None):
        return load(replace(read_experiment(TomlText(TABLE)), begun_by=begun_by), overrides).training

    assert [training().steps_per_round(rows) for rows in (65, 64 * 20, 10**6)] == [2, 20, 20]
    assert training("devices=2").steps_per_round(10**6) == 40
    assert sampling_rate(training(), 6400) == 0.01
    assert training("training.local_epochs=1").steps_per_round(6400) == 100
    assert training(begun_by=Release(0, 11)).steps_per_round(6400) == 100
    stored = load(TomlText(dump(load(TomlText(TABLE)))), ["training.local_epochs=2"])
    assert stored.training.steps_per_round(6400) == 200
    assert inactive(load(TomlText(TABLE), ["training.local_steps=50"]), "training.max_round_steps")


def test_overrides_set_the_ends_of_a_range():
    speeds = load(TomlText(""), ["device.cpu_hz.low=1e8", "device.cpu_hz.high=1e9"]).device.cpu_hz
    assert (speeds.low, speeds.high) == (1e8, 1e9)


def test_each_stage_gets_the_options_that_its_component_takes(tmp_path):
    (tmp_path / "two.py").write_text("def a(width=1, **_): ...\ndef b(depth=1): ...")
    text = TomlText(
        'stage = [{name="a", model.kind="two:a", model."x.y"=1}, {name="b", model.kind="two:b"}]', tmp_path
    )
    options = [dict(one.model.options) for one in load_stages(text, ["model.width=2"]).values()]
    assert options == [{"x.y": 1, "width": 2}, {}]
