"""Settings of the first release, in files, overrides and axes."""

from pathlib import Path

import pytest

from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.grid import lay_out_grid
from protocol.errors import BadInput
from protocol.experiment.files.custom_options import options_of
from protocol.experiment.files.former import migrate
from protocol.experiment.files.toml_file import by_content, dump, load

FILES = Path(__file__).parent / "experiments-1911cff"
OLD = "training.local_rounds = 2\n"


@pytest.mark.parametrize("file", sorted(FILES.glob("*.toml")), ids=lambda file: file.stem)
def test_file_has_one_note_and_its_run_folder_none(file, notes, write):
    experiment = load(file)
    (line,) = notes()
    assert "training.local_rounds is now training.local_steps" in line
    assert "aggregation.correction = none" in line
    assert (experiment.correction, experiment.radio.interference) == ("none", "none")
    assert by_content(load(write(dump(experiment)))) == by_content(experiment)
    assert not notes()


def test_written_values_win_over_former_defaults(write):
    experiment = load(write(OLD + "runtime.restarts = 2"), ["aggregation.correction=auto"])
    assert (experiment.runtime.restarts, experiment.correction) == (2, "exact_diffusion")


def test_key_without_effect_warns_and_implies_nothing(write, notes):
    experiment = load(write(OLD + "graph.radius_m = 5"), ["radio.snr_db=3"])
    assert (experiment.graph.kind, experiment.radio.snr) == ("ring", "geometry")
    assert [line.partition(" has no effect")[0] for line in notes()[1:]] == [
        "hearsay: warning: graph.radius_m",
        "hearsay: warning: radio.snr_db",
    ]
    assert by_content(load(write(dump(experiment)))) == by_content(experiment)


@pytest.mark.parametrize(
    ("former", "current"),
    [
        ("training.local_rounds=3", "training.local_steps=3"),
        ("training={local_rounds=3}", "training.local_steps=3"),
        ("aggregation.scheme=isolated", "aggregation.kind=none"),
        ("radio.scheme=ideal", "radio.kind=ideal"),
    ],
)
def test_override_changes_no_default(write, notes, former, current):
    file = write("training.local_steps = 7\nradio.tx_power_dbm = 3")
    assert load(file, [former]) == load(file, [current])
    assert f"is now {current.partition('=')[0]}" in notes()[0]


def test_last_override_wins(write):
    both = ["training.local_rounds=3", "training.local_steps=4"]
    assert [load(write(OLD), one).training.local_steps for one in (both, both[::-1])] == [4, 3]


def test_both_names_in_a_file(write):
    with pytest.raises(BadInput, match=r"local_rounds: is the former name of training\.local_steps"):
        load(write(OLD + "training.local_steps = 3"))


def test_option_of_custom_component_is_no_former_key(write, tmp_path, notes):
    (tmp_path / "mine.py").write_text("def read(dataset): ...")
    own = write('data = {kind = "mine:read", dataset = "a"}')
    assert options_of(load(own), "data") == {"dataset": "a"}
    assert lay_out_grid(own, [], parse_axes(["data.dataset=b,c"])).keys == ("data.dataset",)
    assert options_of(load(write(""), ["data.dataset=b", "data.kind=mine:read"]), "data") == {"dataset": "b"}
    assert not notes()


@pytest.mark.parametrize(
    ("function", "line", "options", "is_setting"),
    [
        ("takes", "local_epochs = 2", {"local_epochs": 2}, False),
        ("takes", "", {}, False),
        ("plain", "local_epochs = 2", {}, True),
    ],
)
def test_new_key_takes_no_option_away(write, tmp_path, function, line, options, is_setting):
    (tmp_path / "mine.py").write_text(
        "def takes(parameters, local_epochs=1): ...\ndef plain(parameters): ..."
    )
    experiment = load(write(f'[training]\noptimiser = "mine:{function}"\n{line}'))
    assert options_of(experiment, "training") == options
    assert (experiment.training.local_epochs == 2) is is_setting
    assert load(write(dump(experiment))) == experiment


def test_overridden_file_beside_the_experiment(write, tmp_path, monkeypatch):
    (tmp_path / "here").mkdir()
    monkeypatch.chdir(tmp_path / "here")

    def found(text):
        return Path(load(write(text), ["graph.kind=edges", "graph.file=e.txt"]).graph.file).parent

    (tmp_path / "e.txt").touch()
    assert (found(OLD), found("")) == (tmp_path, tmp_path)
    Path("e.txt").touch()
    assert (found(OLD), found("")) == (tmp_path, tmp_path / "here")


def test_axes(write, notes):
    axes = ["aggregation.scheme=gossip,isolated", "graph.radius_m=50,60"]
    grid = lay_out_grid(write(OLD), [], parse_axes(axes))
    assert grid.keys == ("aggregation.kind", "graph.radius_m")
    assert grid.points[-1].name == "aggregation.kind=none,graph.radius_m=60"
    said = "\n".join(notes())
    assert said.count("aggregation.scheme is now") == said.count("local_rounds is now") == 1


def test_axis_under_both_names(write):
    with pytest.raises(BadInput, match="is an axis already"):
        lay_out_grid(write(""), [], parse_axes(["radio.scheme=ideal", "radio.kind=digital"]))
    with pytest.raises(BadInput, match="is also swept"):
        lay_out_grid(write(""), ["radio.scheme=ideal"], parse_axes(["radio.kind=digital"]))


def test_migration_is_pure():
    old, new = {"aggregation": {"scheme": "isolated"}}, {"rounds": 3}
    assert migrate(old)["aggregation"] == {"kind": "none", "correction": "none"}
    assert old == {"aggregation": {"scheme": "isolated"}}
    assert migrate(new) == {"rounds": 3}
