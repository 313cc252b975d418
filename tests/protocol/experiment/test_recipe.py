"""What `hearsay init` chose gives way to the user's settings."""

import tomllib
from copy import deepcopy

import numpy as np
import pandas as pd
import pytest
import tomli_w
from PIL import Image

import hearsay
from coordinator.results.summary.differences import find_differences
from coordinator.run import variant
from hearsay.scaffold.project import read_example
from hearsay.scaffold.table import table_experiment
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.grid import lay_out_grid
from node.commands.describe import describe
from node.workloads.encoders.advice import advise
from protocol.errors import BadInput
from protocol.experiment.files.descriptions import choices
from protocol.experiment.files.inactive import defaults, flat, inactive
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.recipe import entries, put_
from protocol.experiment.files.request import Request
from protocol.experiment.files.toml_file import dump, is_same
from protocol.experiment.files.toml_text import Document, TomlText
from protocol.experiment.horizon import prevents_extension
from protocol.stored.formats.settings import was_default

KINDS = ("default", "classes", "numbers", "sites", "many sites", "images")
SGD = {
    "training.optimiser": "sgd",
    "training.learning_rate": 0.3,
    "training.adamw_betas": (0.9, 0.999),
    "training.weight_decay": 0,
    "training.clip_norm": 1,
    "model.damp_gradients": True,
}
SIMULATED_PRIVACY = {"privacy.noise_multiplier": 1, "privacy.secret": False}
NO_VALIDATION = {"validation.fraction": 0, "validation.patience_rounds": 30}


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    """Return the table that `init` writes for each kind of data."""
    folder = tmp_path_factory.mktemp("data")
    x = np.random.default_rng(0).normal(size=100)
    for name in [*range(3), *(f"many-{site}" for site in range(17))]:
        pd.DataFrame({"x": x, "label": x > 1}).to_csv(folder / f"{name}.csv", index=False)
    pd.DataFrame({"x": x, "label": 1000 * x}).to_csv(folder / "numbers.csv", index=False)
    for k in range(40):
        (folder / "images" / "ab"[k % 2]).mkdir(parents=True, exist_ok=True)
        Image.new("L", (8, 8), 5 * k).save(folder / "images" / "ab"[k % 2] / f"{k}.png")
    names = ("0.csv", "numbers.csv", "{device}.csv", "many-{device}.csv", "images")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("hearsay.scaffold.table.describe", describe)
        patch.setattr("hearsay.scaffold.encoder.advise", advise)
        texts = [read_example("")[0], *(table_experiment(folder / name, "", [], folder)[0] for name in names)]
    return dict(zip(KINDS, map(tomllib.loads, texts), strict=True))


def build(table, settings=None, *, in_file=False, **options):
    table = deepcopy(table)
    settings = settings or {}
    if in_file:
        for key, value in settings.items():
            put_(table, key, value)
    return with_overrides(table, [] if in_file else entries(settings), source="file", **options)


def single_settings():
    """Yield every word that a setting accepts, and some numbers."""
    for key in ("method", "radio.profile"):
        yield from ({key: word} for word in choices(key))
    for key, usual in defaults().items():
        if isinstance(usual, bool):
            yield {key: not usual}
        elif not key.endswith(".options"):
            numbers = [0, 0.5, 3] if isinstance(usual, int | float) else []
            yield from ({key: value} for value in [*choices(key), *numbers])
    yield {"model.local": ["*bias"]}
    yield {"attack": [{"kind": "sign_flip", "devices": [1]}]}


@pytest.mark.parametrize("in_file", [False, True])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("share", [0.05, pytest.param(1, marks=pytest.mark.release)])
def test_what_is_valid_without_the_recipe_is_valid_with_it(written, kind, in_file, share):
    plain = deepcopy(written[kind])
    chosen = Request.read(Document(plain), ()).recipe
    for key in ["recipe", *chosen]:
        put_(plain, key, None)
    if plain["data"]["kind"] == "table":
        put_(plain, "model.kind", "mlp")
    settings = list(single_settings())
    num_valid = 0
    rng = np.random.default_rng([KINDS.index(kind), in_file])
    for setting in rng.choice(settings, round(share * len(settings)), replace=False):
        try:
            expected = build(plain, setting, in_file=in_file)
        except BadInput:
            continue
        found = build(written[kind], setting, in_file=in_file)
        # A run folder may have a former default without effect, so that displaces nothing.
        former = [key for key, value in setting.items() if was_default(key, value)]
        kept = setting.keys() - {key for key in former if inactive(found, key) or inactive(expected, key)}
        assert all(flat(found).get(key) == flat(expected).get(key) for key in kept), setting
        assert build(tomllib.loads(dump(found))) == found, setting  # as in a run folder
        num_valid += 1
    assert num_valid > 10


@pytest.mark.parametrize("in_file", [False, True])
@pytest.mark.parametrize(
    ("kind", "setting", "changes"),
    [
        ("classes", {"training.momentum": 0.9}, SGD),
        ("classes", {"training.optimiser": "sgd"}, SGD),
        ("classes", {"training.momentum": 0.9, "training.learning_rate": 0.02}, SGD),
        ("classes", {"training.learning_rate": 0.02}, {}),
        ("numbers", {"data.standardise": False}, {"training.weight_decay": 0}),
        (
            "sites",
            {"radio.kind": "digital"},
            {"runtime.clock": "virtual", "device.cycles_per_sample": "auto"},
        ),
        (
            "sites",
            {"radio.kind": "digital", "device.compute": "wall"},
            {"runtime.clock": "paced", "device.cycles_per_sample": "auto"},
        ),
        (
            "many sites",
            {"budget.joules": 5},
            NO_VALIDATION
            | {"aggregation.final_average": False, "validation.verdict": False, "radio.kind": "digital"}
            | {"runtime.clock": "virtual", "device.cycles_per_sample": "auto"},
        ),
        (
            "sites",
            {"mobility.pause_s": 3},
            {"mobility.kind": "random_waypoint", "radio.kind": "digital"}
            | {"runtime.clock": "virtual", "device.cycles_per_sample": "auto"},
        ),
        ("classes", {"aggregation.overlap_steps": 4}, {"training.local_steps": 5}),
        ("classes", {"graph.sleep_share": 0.2}, NO_VALIDATION),
        ("classes", {"budget.joules": 5}, NO_VALIDATION | {"aggregation.final_average": False}),
        (
            "classes",
            {"aggregation.correction": "exact_diffusion"},
            SGD | {"training.schedule": "constant", "training.device_weights": "equal"},
        ),
        (
            "classes",
            SIMULATED_PRIVACY,
            NO_VALIDATION
            | {"rounds": 30, "training.local_steps": 5, "training.batch_size": 32}
            | {"task.decision_rule": "most_likely"},
        ),
        ("numbers", {"model.norm": "none"}, {"model.kind": "mlp", "model.scale_labels": True}),
        ("sites", {"model.kind": "mlp"}, {}),
        (
            "sites",
            {"training.momentum": 0.5, "model.kind": "mlp", "validation.patience_rounds": 3},
            SGD | {"training.learning_rate": 0.1, "model.damp_gradients": False},
        ),
        (
            "sites",
            {"radio.tx_power_dbm": 3},
            {"radio.kind": "digital", "runtime.clock": "virtual", "device.cycles_per_sample": "auto"},
        ),
    ],
)
def test_only_what_is_ruled_out_gives_way(written, kind, setting, changes, in_file):
    """The results of users' files depend on these values."""
    notes = []
    found = build(written[kind], setting, in_file=in_file, tell=notes.append)
    assert flat(found) == flat(build(written[kind])) | changes | setting | {"recipe": found.recipe}
    assert sum(line.startswith("note") for line in notes) == bool(changes)
    assert ["unscaled" in line for line in notes[1:]] == [True] * ("data.standardise" in setting)


@pytest.mark.parametrize("kind", KINDS)
def test_the_list_changes_no_value(written, kind):
    assert is_same(build(written[kind]), build(written[kind], {"recipe": []}))


def test_a_method_in_the_file_is_not_defeated(written):
    assert build(written["classes"], {"method": "adpsgd"}, in_file=True).graph.kind == "random_pairs"
    assert build(written["many sites"], {"method": "fedavg"}, in_file=True).aggregation.kind == "server"


@pytest.mark.parametrize(("parameter", "options"), [("width", []), ("hidden", ["hidden"])])
def test_a_custom_model_gets_only_options_that_it_takes(written, tmp_path, parameter, options):
    (tmp_path / "net.py").write_text(f"def build({parameter}=1): ...")
    found = build(written["sites"], {"model.kind": "net:build"}, in_file=True, folder=tmp_path)
    assert list(dict(found.model.options)) == options
    assert found.has_verdict


@pytest.mark.parametrize(
    ("setting", "in_file", "line"),
    [
        ({"training.optimiser": "adamw", "training.momentum": 0.9, "budget.joules": 5}, False, "momentum"),
        ({"validation.fraction": 0.2} | SIMULATED_PRIVACY, True, "validation.fraction = 0.2"),
        ({"recipe": [], "training.momentum": 0.9}, False, "adamw"),
        ({"training.momentun": 0.9}, True, "did you mean"),
        ({"recipe": "table"}, True, "expected a list of settings"),
        ({"recipe": ["model.knid=mlp"]}, True, "did you mean 'model.kind'"),
    ],
)
def test_faults_of_explicit_settings_are_refused(written, setting, in_file, line):
    with pytest.raises(BadInput, match=line) as refused:
        build(written["classes"], setting, in_file=in_file)
    assert "\n" not in str(refused.value)


def test_a_loaded_or_stored_experiment_still_gives_way(written):
    loaded = hearsay.load_experiment(written["classes"])
    for source in loaded, tomllib.loads(dump(loaded)):
        assert flat(hearsay.load_experiment(source, {"method": "scaffold"})).items() >= SGD.items()


def test_the_note_says_how_to_keep_the_learning_rate(written):
    notes = []
    build(written["classes"], {"training.optimiser": "sgd"}, in_file=True, tell=notes.append)
    edited = deepcopy(written["classes"])
    put_(edited, "training.optimiser", "sgd")
    found = with_overrides(edited, notes[0].split(" --set ")[1:], source="file", tell=notes.append)
    assert found.training.learning_rate == 0.01
    assert "learning" not in notes[1]


def test_substitutes_give_way_in_turn(written):
    stored = tomllib.loads(dump(build(written["classes"], {"training.optimiser": "sgd"})))
    assert build(stored, {"training.optimiser": "adamw"}).training.learning_rate == 0.01
    assert build(stored, {"training.clip_norm": np.inf}).training.learning_rate == 0.03
    unclipped = build(written["classes"], {"training.momentum": 0.9, "training.clip_norm": np.inf})
    assert unclipped.training.learning_rate == 0.03
    assert not build(stored, {"training.optimiser": "adamw"}).model.damp_gradients


@pytest.mark.parametrize("setting", [{"data.standardise": False}, {"model.kind": "net:build"}])
def test_sgd_is_slow_and_unclipped_for_labels_that_cannot_be_scaled(written, tmp_path, setting):
    (tmp_path / "net.py").write_text("def build(): ...")
    training = build(written["numbers"], setting | {"training.momentum": 0.9}, folder=tmp_path).training
    assert (training.learning_rate, training.clip_norm) == (0.003, np.inf)


def test_a_replaced_word_is_the_choice_of_the_user(written):
    def replaced(kind, old, new):
        return tomllib.loads(tomli_w.dumps(written[kind]).replace(old, new))

    assert flat(build(replaced("classes", 'adamw"', 'sgd"'))).items() >= SGD.items()
    assert build(replaced("numbers", "tabular", "mlp")).scales_labels
    with pytest.raises(BadInput, match="scaffold"):
        build(replaced("default", "two_bits", "scaffold"), {"training.optimiser": "adamw"})


def test_the_settings_of_a_stage_are_explicit(written):
    stage = {"name": "a", "training": {"optimiser": "sgd", "learning_rate": 0.01}}
    found = hearsay.load_experiment(written["classes"] | {"stage": [stage]}, {"stage": "a"})
    assert (found.training.learning_rate, found.training.weight_decay) == (0.01, 0)


def test_a_stored_baseline_keeps_its_settings(written):
    isolated = variant(build(written["sites"]), "isolated")
    assert is_same(build(tomllib.loads(dump(isolated))), isolated)


def test_a_rate_for_sgd_gets_a_warning(written):
    lines = []
    build(written["classes"], {"training.learning_rate": 0.3}, tell=lines.append)
    assert "high for the recipe's AdamW" in lines[0]


def test_only_the_schedule_of_a_recipe_allows_more_rounds(written):
    assert not prevents_extension(build(written["classes"]))
    assert prevents_extension(build(written["classes"], {"training.schedule": "cosine"}))


def sweep_warnings(table, axis, overrides=()):
    grid = lay_out_grid(TomlText(tomli_w.dumps(table)), overrides, parse_axes([axis]))
    return find_differences([one.request.compared(one.title, one.experiment) for one in grid.points]).warnings


@pytest.mark.parametrize(
    "axis",
    ["training.momentum=0,0.9", "method=dpsgd,scaffold,fedbuff", "privacy.noise_multiplier=0,1"],
)
def test_a_sweep_warns_once_with_a_remedy_that_works(written, axis):
    common = ["privacy.secret=false"] * axis.startswith("privacy")
    [warning] = sweep_warnings(written["classes"], axis, common)
    assert not sweep_warnings(written["classes"], axis, common + warning.split(" --set ")[1:])


@pytest.mark.parametrize(
    ("kind", "axis"),
    [
        ("classes", "training.learning_rate=0.01,0.1"),
        ("classes", "training.momentum=0.5,0.9"),
        ("classes", "method=dpsgd,fedavg"),
        ("numbers", "model.kind=tabular,mlp"),
        ("default", "method=two_bits,dpsgd,fedavg,epidemic"),
        ("default", "radio.kind=digital,ideal"),
    ],
)
def test_a_controlled_sweep_does_not_warn(written, kind, axis):
    assert not sweep_warnings(written[kind], axis)
