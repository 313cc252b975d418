"""`hearsay init`: examples, tables, and files that exist."""

import json
import re
import tomllib

import numpy as np
import pandas as pd
import pytest
from sklearn.datasets import load_wine

from hearsay.scaffold.comments import commented
from hearsay.scaffold.examples import SCRIPTS, STUDIES, examples
from node.commands.describe import describe
from node.workloads.encoders.advice import advise
from protocol.experiment.base.site_files import of_device
from protocol.experiment.files.request import Request
from protocol.experiment.files.toml_file import files_read, load, load_stages
from protocol.experiment.files.toml_text import Document, TomlText
from tests.support.cli import invoke


def init(*arguments):
    return invoke("init", *arguments)


def experiments(file):
    return list(load_stages(file).values()) or [load(file)]


@pytest.mark.parametrize("name", sorted(examples().keys() - {*SCRIPTS, *STUDIES}))
def test_example_is_whole(name, tmp_path):
    assert init(tmp_path, "--example", name).exit_code == 0
    file = tmp_path / "experiment.toml"
    assert re.search(r"^devices = \d+ +# ", file.read_text(), re.MULTILINE)
    assert len(file.read_text().split()) < 400
    written = experiments(file)
    table, example = (tomllib.loads(one.read_text()) for one in (file, examples()[name]))
    if "evaluate" not in example.get("training", {}) and "evaluate" in table.get("training", {}):
        example.setdefault("training", {})["evaluate"] = "mean"
    assert len(Request.read(Document(table | {"stage": []}), ()).recipe) == len(table.pop("recipe", []))
    assert table == example
    read = {of_device(one, n) for one in files_read(written[0]).values() for n in range(written[0].devices)}
    assert set(map(str, tmp_path.iterdir())) == {str(file), *read}


def test_example_for_scripts(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert init("--example", "script").stdout.endswith("hearsay launch experiment.toml -- python train.py\n")
    written = load(tmp_path / "experiment.toml")
    assert (written.has_script, written.device.cycles_per_sample) == (True, "auto")
    assert "hearsay.shard" in (tmp_path / "train.py").read_text()


def test_example_for_a_paper(tmp_path):
    assert init(tmp_path, "--example", "paper").stdout.endswith(f"{tmp_path / 'README.md'} in its folder\n")
    assert {file.name for file in tmp_path.iterdir()} == {"experiment.toml", "ours.py", "README.md"}
    file = tmp_path / "experiment.toml"
    assert tomllib.loads(file.read_text()) == tomllib.loads(examples()["paper"].read_text())
    assert load(file, ["variant=Ours"]).aggregation.method == f"{tmp_path / 'ours.py'}:Ours"


@pytest.mark.parametrize(("name", "second"), [("p1", "energy.toml"), ("p2", "loss.toml")])
def test_examples_of_the_papers_have_editable_variants(tmp_path, name, second):
    assert init(tmp_path, "--example", name).stdout.endswith(f"{tmp_path / 'README.md'} in its folder\n")
    assert {file.name for file in tmp_path.iterdir()} == {"experiment.toml", second, "README.md"}
    for file in tmp_path.glob("*.toml"):
        variants = tomllib.loads(file.read_text())["variants"]
        assert len(variants) > 1
        for variant in variants:
            changed = load(file, [f"variant={variant}", "training.learning_rate=0.03"])
            assert changed.data.kind == "digits"  # which needs no download


def test_example_with_a_large_model_counts_its_operations(tmp_path):
    init(tmp_path, "--example", "cifar10-vit")
    assert load(tmp_path / "experiment.toml").device.cycles_per_sample == "auto"


def test_default(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert init().stdout.endswith("next: hearsay run experiment.toml\n")
    written = load(tmp_path / "experiment.toml")
    assert (written.name, written.codec.kind, written.correction) == (
        "quickstart",
        "rotated",
        "exact_diffusion",
    )
    assert (written.radio.grid, written.training.evaluate) == ("fitted", "split")
    text = (tmp_path / "experiment.toml").read_text()
    assert len(text.split()) <= 260
    assert all(line.count("#") == 1 for line in text.splitlines() if " = " in line)


def test_models_that_never_meet_are_not_scored_by_their_average(tmp_path):
    init(tmp_path)
    file = tmp_path / "experiment.toml"
    recipe = file.read_text().replace("recipe = [", 'recipe = ["training.evaluate=mean", ')
    file.write_text(recipe.replace("[training]", '[training]\nevaluate = "mean"'))  # as for a language model
    assert load(file, ["aggregation.kind=none"]).training.evaluate == "split"
    stages = '[[stage]]\nname = "together"\n[[stage]]\nname = "alone"\naggregation.kind = "none"\n'
    file.write_text(file.read_text() + stages)
    assert [one.training.evaluate for one in load_stages(file).values()] == ["mean", "split"]


@pytest.mark.parametrize("options", [(), ("--example", "quickstart")])
def test_each_alternative_in_a_comment_is_accepted(options, tmp_path):
    init(tmp_path, *options)
    file = tmp_path / "experiment.toml"
    text = file.read_text()
    edited = [
        text.replace(line[0], f'{line[1]} = "{word}"')
        for line in re.finditer(r'(\w+) = "\w+" +#.* or (.*)', text)
        for word in line[2].split(", ")
        if word.isidentifier()
    ]
    found = {load(TomlText(one)) for one in [text, *edited]}
    assert len(found) == len(edited) + 1 > 15


def test_comments_leave_values_alone():
    text = """name = "a"\n[data]\nlabel = "x # \\" y"\nfile = 'c#.csv'  # mine\nignore = [\n"#",\n]\n"""
    assert tomllib.loads(commented(text)) == tomllib.loads(text)
    assert "# mine\n" in commented(text)


@pytest.mark.parametrize("name", ["experiment.toml", "har.py"])
def test_nothing_is_overwritten(name, tmp_path):
    (tmp_path / name).write_text("mine")
    done = init(tmp_path, "--example", "har")
    assert (done.exit_code, f"{name}: exists" in done.output) == (2, True)
    assert {file.name: file.read_text() for file in tmp_path.iterdir()} == {name: "mine"}


@pytest.mark.parametrize(
    ("options", "line"),
    [
        (["--example", "irsi"], "did you mean 'iris'"),
        (["--example", "iris", "--data", "x.csv"], "cannot be combined"),
        (["--label", "y"], "add --data FILE"),
        (["--data", "x.csv", "--set", "round=1"], "did you mean 'rounds'"),
    ],
)
def test_bad_options(options, line, tmp_path):
    done = init(tmp_path / "new", *options)
    assert (done.exit_code, line in done.output) == (2, True)
    assert not (tmp_path / "new").exists()


@pytest.mark.processes
def test_table_of_classes_trains(shell, tmp_path):
    table, label = tmp_path / "Weine #1 (süß).csv", 'the "kind"'
    load_wine(as_frame=True).frame.rename(columns={"target": label}).to_csv(table, index=False)
    code, _, stderr = shell("init", tmp_path / "new", "--data", table, "--label", "alcohl")
    assert (code, "alcohol" in stderr, (tmp_path / "new").exists()) == (2, True, False)
    code, stdout, stderr = shell(
        "init", tmp_path / "new", "--data", table, "--label", label, "--set", "rounds=4"
    )
    assert (code, "classification with 3 classes" in stdout) == (0, True), stderr
    file = tmp_path / "new" / "experiment.toml"
    code, stdout, stderr = shell("run", file, "--json", "--no-figure", "--out", tmp_path / "run")
    assert code == 0, stderr
    assert json.loads(stdout)["accuracy_mean"] > 0.85


@pytest.mark.processes
def test_small_table_of_amounts(shell, tmp_path):
    rooms = np.linspace(1, 8, 30)
    pd.DataFrame({"rooms": rooms, "target": 200_000 + 50_000 * rooms}).to_csv(
        tmp_path / "few.csv", index=False
    )
    code, _, stderr = shell("init", tmp_path, "--data", tmp_path / "few.csv", "--label", "target")
    assert code == 0, stderr
    experiment = load(tmp_path / "experiment.toml")
    assert (experiment.task.kind, experiment.devices) == ("regression", 3)
    options = ("--json", "--no-figure", "--out", tmp_path / "run")
    assert json.loads(shell("run", tmp_path / "experiment.toml", *options)[1])["score_mean"] < 5000


def test_each_site_gets_a_device(tmp_path, monkeypatch):
    monkeypatch.setattr("hearsay.scaffold.table.describe", describe)  # without a process
    monkeypatch.setattr("hearsay.scaffold.encoder.advise", advise)
    for site in range(5):
        load_wine(as_frame=True).frame[site::5].to_csv(tmp_path / f"site-{site}.csv", index=False)
    assert init(tmp_path, "--data", tmp_path / "site-{device}.csv", "--label", "target").exit_code == 0
    written = load(tmp_path / "experiment.toml")
    assert (written.devices, written.codec.kind, written.radio.kind) == (5, "float32", "ideal")


@pytest.mark.parametrize("setting", ["method=fedavg", "radio.kind=analog", "radio.symmetric=false"])
def test_settings_that_rule_out_two_bits(setting, tmp_path, monkeypatch):
    monkeypatch.setattr("hearsay.scaffold.table.describe", describe)
    monkeypatch.setattr("hearsay.scaffold.encoder.advise", advise)
    load_wine(as_frame=True).frame.to_csv(tmp_path / "wine.csv", index=False)
    assert (
        init(tmp_path, "--data", tmp_path / "wine.csv", "--label", "target", "--set", setting).exit_code == 0
    )
    written = load(tmp_path / "experiment.toml")
    assert (written.codec.kind, written.aggregation.kind == "server") == ("float32", "fedavg" in setting)


@pytest.mark.parametrize("options", [(), ("--set", "task.kind=classification")])
def test_whole_measurements_are_a_regression(options, tmp_path, monkeypatch):
    monkeypatch.setattr("hearsay.scaffold.table.describe", describe)
    monkeypatch.setattr("hearsay.scaffold.encoder.advise", advise)
    pd.DataFrame({"wind": np.arange(400) % 7, "dust": 30 + np.arange(400) % 25}).to_csv(tmp_path / "air.csv")
    done = init(tmp_path, "--data", tmp_path / "air.csv", "--label", "dust", *options)
    assert "labels look like measurements" in done.output
    assert load(tmp_path / "experiment.toml").task.kind == ("classification" if options else "regression")
