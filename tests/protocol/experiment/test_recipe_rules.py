"""Defaults that depend on other settings."""

import numpy as np
import pandas as pd
import pytest

import hearsay
from coordinator.results.summary.differences import find_differences
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.grid import lay_out_grid
from node.workloads.data.datasets import forget_data, open_all
from node.workloads.data.recipe_split import for_earlier_model
from protocol.experiment.files.inactive import flat
from protocol.experiment.files.recipe_rules import RULES
from protocol.experiment.files.toml_file import dump, load, load_stages
from protocol.experiment.files.toml_text import Document, TomlText
from protocol.host.notes import note
from protocol.stored.formats.settings import Release

TABLE = {"data.kind": "table", "data.file": "rows.csv"}
STEP_POLICY = {"aggregation.kind": "tree", "policy.kind": "tests.support.policies:fixed"}
MLP = TABLE | {"model.kind": "mlp"}
TEXT = {"data.kind": "text", "data.file": "book.txt"}
RATE = "training.learning_rate"
OPTIMISER = "training.optimiser"
ADAPTIVE = {"training.local_steps": "adaptive", "budget.joules": 1}
PRIVATE = {"privacy.epsilon": 3, "privacy.secret": False}
CASES = [
    ({}, {"recipe": ()}),
    ({"data.kind": "quadratic"}, {"model.kind": "vector", "task.kind": "quadratic"}),
    (TEXT, {"task.kind": "language", "model.kind": "deepseek", OPTIMISER: "adamw", RATE: 0.003}),
    (TEXT | {"model.kind": "deepseek", RATE: 0.01}, {"task.kind": "language", OPTIMISER: "sgd"}),
    ({"data.kind": "sums"}, {"task.kind": "solutions", "model.kind": "deepseek"}),
    (TABLE, {"model.kind": "tabular", RATE: 0.01, "validation.fraction": 0.15, "training.local_epochs": 1}),
    (TABLE | {RATE: 0.003}, {OPTIMISER: "adamw", RATE: 0.003}),
    (TABLE | {RATE: 0.1}, {OPTIMISER: "adamw", RATE: 0.1}),
    (TABLE | {"model.damp_gradients": True}, {OPTIMISER: "sgd", "validation.fraction": 0.15}),
    ({"data.file": "rows.csv", "data.label": "price"}, {"data.kind": "table", "model.kind": "tabular"}),
    (TABLE | {OPTIMISER: "sgd"}, {RATE: 0.3, "training.clip_norm": 1, "training.weight_decay": 0}),
    (TABLE | {"method": "scaffold"}, {"model.kind": "tabular", OPTIMISER: "sgd", "training.weight_decay": 0}),
    (TABLE | {"training.local_steps": 5}, {"training.local_steps": 5, "training.local_epochs": 0}),
    (TABLE | {"validation.fraction": 0}, {"validation.fraction": 0}),
    (TABLE | {"budget.joules": 1}, {"model.kind": "tabular", "validation.fraction": 0}),
    (TABLE | PRIVATE, {"model.kind": "mlp", "model.hidden": (), "validation.fraction": 0}),
    ({"privacy.epsilon": 3}, {"privacy.secret": False, "privacy.test_scores": "coordinator"}),
    (TABLE | {"model.hidden": [8]}, {"model.kind": "mlp", "recipe": ()}),
    (TABLE | {"model.kind": "cnn"}, {"model.kind": "cnn", "recipe": ()}),
    (TABLE | {"model.kind": "tabular"}, {OPTIMISER: "adamw", RATE: 0.01, "validation.fraction": 0}),
    (TABLE | {"model.kind": "tabular", RATE: 0.01}, {OPTIMISER: "sgd", "recipe": ()}),
    ({"model.kind": "vit"}, {OPTIMISER: "adamw", RATE: 0.001}),
    ({"model.kind": "vit", "training.momentum": 0.9}, {OPTIMISER: "sgd", "recipe": ()}),
    ({OPTIMISER: "adamw"}, {RATE: 0.003}),
    ({"training.adamw_betas": [0.8, 0.9]}, {OPTIMISER: "adamw", RATE: 0.003}),
    ({OPTIMISER: "adamw", RATE: 0.1}, {RATE: 0.1}),
    ({"data.kind": "leaf", "data.file": "users"}, {"data.partition": "groups"}),
    ({"data.kind": "leaf", "data.file": "users", "data.partition": "iid"}, {"data.partition": "iid"}),
    ({"data.kind": "leaf", "data.file": "users-{device}"}, {"data.partition": "iid"}),
    ({"method": "fedavg", "data.clients": "all"}, {"data.partition": "groups"}),
    (STEP_POLICY, {"training.averaging": "plain"}),
    (STEP_POLICY | {"training.averaging": "normalised"}, {"training.averaging": "normalised"}),
    ({"data.partition": "groups"}, {"data.min_samples_per_device": 1}),
    ({"data.partition": "groups", "data.min_samples_per_device": 8}, {"data.min_samples_per_device": 8}),
    (MLP | {"data.group": "person"}, {"data.test_by": "groups", "data.min_groups": 5}),
    (MLP | {"data.group": "person", "data.test_by": "samples"}, {"data.test_by": "samples"}),
    (MLP | {"data.group": "person", "data.partition": "groups"}, {"data.test_by": "samples"}),
    (MLP | {"data.group": "person", "data.test": "part"}, {"data.test_by": "samples"}),
    (MLP | {"data.group": "person", "data.time": "day"}, {"data.test_by": "groups"}),
    (MLP | {"data.time": "day"}, {"data.test_by": "time", "validation.final_rounds": 10}),
    (MLP | {"data.time": "day", "budget.joules": 1}, {"data.test_by": "time", "validation.fraction": 0}),
    ({"codec.kind": "top_k", "codec.share": 0.05}, {"aggregation.step": 0.1}),
    ({"codec.kind": "top_k", "codec.share": 0.5}, {"aggregation.step": 1}),
    ({"method": "choco", "codec.share": 0.01}, {"aggregation.step": 0.02}),
    ({"method": "diloco", "aggregation.overlap_steps": 2}, {"aggregation.outer_momentum": 0.7}),
    ({"method": "diloco"}, {"aggregation.outer_momentum": 0.9}),
    (
        ADAPTIVE | {"training.step_rule": "fitted", "aggregation.kind": "tree"},
        {"training.averaging": "plain"},
    ),
    (ADAPTIVE | {OPTIMISER: "adamw"}, {"training.averaging": "plain"}),
    (ADAPTIVE, {"training.averaging": "normalised"}),
    ({"device.compute": "wall"}, {"runtime.clock": "paced"}),
]


@pytest.mark.parametrize(("written", "expected"), CASES, ids=range(len(CASES)))
def test_choices_are_the_same_from_file_overrides_object_and_run_folder(written, expected):
    experiment = hearsay.load_experiment(written)
    settings = flat(experiment)
    assert {key: settings[key] for key in expected} == expected
    for same in (
        hearsay.load_experiment({}, written),
        hearsay.load_experiment(experiment),
        load(TomlText(dump(experiment))),
    ):
        assert flat(same) | {"recipe": ()} == settings | {"recipe": ()}


def test_each_rule_has_a_case():
    chosen = {key for written, _ in CASES for key in hearsay.load_experiment(written).recipe_keys}
    assert all(chosen & rule.settings.keys() for rule in RULES)


def test_one_note_names_the_choices(capsys):
    note.cache_clear()
    hearsay.load_experiment(TEXT)
    assert capsys.readouterr().err == (
        "hearsay: note: chosen to suit your settings: task.kind = language; model.kind = deepseek; "
        "training.optimiser = adamw, learning_rate = 0.003\n"
    )


def test_written_value_that_diverges_is_still_refused():
    with pytest.raises(hearsay.BadInput, match=r"aggregation\.step = 1: diverges"):
        hearsay.load_experiment({"codec.kind": "top_k", "aggregation.step": 1})


def test_folder_of_an_earlier_release_gets_no_choices():
    earlier = load(Document({"training": {"optimiser": "adamw"}}, begun_by=Release(0, 10)))
    assert (earlier.training.learning_rate, earlier.recipe) == (0.1, ())


def test_only_the_last_stage_learns_the_test_rows(write):
    file = write(
        'data = {kind = "table", file = "log.csv", time = "day"}\nstage = [{name = "one"}, {name = "two"}]'
    )
    assert [one.has_final_rounds for one in load_stages(file).values()] == [False, True]


def test_stages_share_the_model_and_the_split(write):
    file = write(
        'data = {kind = "table", file = "rows.csv", group = "person"}\n'
        'stage = [{name = "one"}, '
        '{name = "two", privacy = {epsilon = 3, secret = false}, data.partition = "groups"}]'
    )
    one, two = load_stages(file).values()
    assert one.model == two.model
    assert one.data.test_by == two.data.test_by == "groups"


@pytest.mark.parametrize(
    ("written", "further"),
    [
        (TABLE, PRIVATE),
        ({OPTIMISER: "adamw"}, {OPTIMISER: "sgd"}),
        ({"codec.kind": "top_k"}, {"codec.share": 0.01}),
        ({"codec.kind": "top_k"}, {"codec.kind": "float32"}),
    ],
)
def test_settings_add_to_an_object_as_to_its_file(written, further):
    loaded = hearsay.load_experiment(written)
    assert hearsay.load_experiment(loaded, further) == hearsay.load_experiment(written, further)


def test_run_keeps_the_split_of_its_first_model(tmp_path):
    earlier = hearsay.load_experiment(MLP | {"data.group": "person", "data.test_by": "samples"})
    (tmp_path / "experiment.toml").write_text(dump(earlier))
    later = hearsay.load_experiment(MLP | {"data.group": "person", "model.start_from": tmp_path})
    assert (later.data.test_by, for_earlier_model(later)) == ("groups", earlier.data)


def test_sweep_says_that_its_points_differ_in_a_choice(write):
    points = lay_out_grid(write(""), [], parse_axes([f"{OPTIMISER}=sgd,adamw"])).points
    compared = [one.request.compared(one.title, one.experiment) for one in points]
    *_, warning = find_differences(compared).warnings
    assert f"{RATE} = 0.1 ({OPTIMISER}=sgd), 0.003 ({OPTIMISER}=adamw)" in warning


@pytest.mark.parametrize("has_test_set", [False, True])
def test_groups_decide_the_test_rows_unless_the_file_has_some(tmp_path, has_test_set):
    x = np.random.default_rng(0).normal(size=(200, 3)).astype("float32")
    y = np.arange(200) % 2
    given = {"x_test": x[:30] + 1, "y_test": y[:30]} if has_test_set else {}
    np.savez(tmp_path / "rows.npz", x=x, y=y, person=np.arange(200) // 50 * 2 + y, **given)
    settings = MLP | {"devices": 1, "data.file": str(tmp_path / "rows.npz"), "data.group": "person"}
    forget_data()
    _, schema = open_all(hearsay.load_experiment(settings), "classes")
    assert schema.num_train == (200 if has_test_set else 150)
    assert not [line for line in schema.warnings if "cannot be split" in line]


@pytest.mark.processes
@pytest.mark.parametrize("model", [{}, {"model.kind": "mlp"}], ids=["no model", "mlp"])
def test_short_file_learns_a_regression(tmp_path, model):
    rows = pd.DataFrame(np.random.default_rng(0).uniform(40, 200, (400, 2)), columns=["area", "age"])
    rows.assign(y=3000 * rows.area - 1000 * rows.age).to_csv(tmp_path / "rows.csv", index=False)
    settings = TABLE | {"data.file": tmp_path / "rows.csv", "task.kind": "regression", "devices": 2}
    run = hearsay.run(settings | model, {"rounds": 15}, out=tmp_path / "run", progress=False)
    assert run.summary.metrics_mean["r2"] > 0.9
