"""Files named in an experiment: compared by content, and copied to the run folder."""

import json

import pytest

from coordinator.results.folder.run_folder import COPIES, RunFolder
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import by_content, files_read, load
from tests.support.runs import SMALL

EXPERIMENTS = {
    "graph.file": ('[graph]\nkind = "edges"\nfile = "the file"\n', "0 1\n1 2\n", "0 1\n1 2\n0 2\n"),
    "radio.snr_file": ('[radio]\nsnr = "matrix"\nsnr_file = "the file"\n', "1 2\n3 4\n", "1 2\n3 5\n"),
}


@pytest.fixture(params=EXPERIMENTS)
def key(request):
    return request.param


@pytest.fixture
def study(tmp_path, key):
    """Write an experiment and its file to a new folder."""
    text, content, _ = EXPERIMENTS[key]
    folder = tmp_path / "study"
    folder.mkdir()
    (folder / "e.toml").write_text(text)
    (folder / "the file").write_text(content)
    return folder


@pytest.mark.parametrize("name", ["caf\udce9", "caf\udce9/run"])
def test_folder_name_that_is_not_utf_8(tmp_path, name):
    folder = RunFolder.create(Experiment(), tmp_path / name)
    with pytest.raises(BadInput, match=r"^--out .* its name is not UTF-8"), folder:
        pass
    assert list(tmp_path.iterdir()) == []


def test_a_file_in_a_folder_whose_name_is_not_utf_8(tmp_path):
    folder = tmp_path / "caf\udce9"
    folder.mkdir()
    (folder / "e.toml").write_text(EXPERIMENTS["graph.file"][0])
    with pytest.raises(BadInput, match=r"^graph\.file = 'the file': the name of its folder is not UTF-8"):
        load(folder / "e.toml")


def test_copy_in_run_folder(study, tmp_path, key):
    experiment = load(study / "e.toml")
    with RunFolder.create(experiment, tmp_path / "run"):
        pass
    wanted = by_content(experiment)
    study.rename(tmp_path / "gone")
    moved = (tmp_path / "run").rename(tmp_path / "moved")
    again = load(moved / "experiment.toml")
    assert files_read(again) == {key: moved / COPIES[key]}
    assert by_content(again) == wanted


def test_experiments_differ_by_file_content(study, key):
    before = by_content(load(study / "e.toml"))
    (study / "the file").write_text(EXPERIMENTS[key][2])
    assert by_content(load(study / "e.toml")) != before


def test_unread_file(study, tmp_path, key):
    """A file that no setting uses may be missing."""
    (study / "the file").unlink()
    unread = {"graph.file": "graph.kind=ring", "radio.snr_file": "radio.snr=geometry"}[key]
    experiment = load(study / "e.toml", [unread])
    with RunFolder.create(experiment, tmp_path / "run"):
        pass
    assert not (tmp_path / "run" / COPIES[key]).exists()


@pytest.mark.processes
def test_sweep_after_graph_changed(shell, tmp_path):
    (tmp_path / "e.toml").write_text(
        SMALL.replace("devices = 4", "devices = 3").replace("rounds = 6", "rounds = 2")
    )
    out = tmp_path / "sweep"
    point = out / "points" / "seed=1"

    def sweep(edges):
        (tmp_path / "graph.txt").write_text(edges)
        setting = ("--set", "graph.kind=edges", "--set", f"graph.file={tmp_path / 'graph.txt'}")
        code, _, stderr = shell("sweep", tmp_path / "e.toml", "seed=1", *setting, "--out", out, draws=False)
        assert code == 0, stderr
        return json.loads((point / "summary.json").read_text())

    path, again, triangle = sweep("0 1\n1 2\n"), sweep("0 1\n1 2\n"), sweep("0 1\n1 2\n0 2\n")
    assert again == path  # it is not run again
    assert triangle["packets_sent"] == 1.5 * path["packets_sent"]

    (tmp_path / "graph.txt").unlink()
    moved = point.rename(tmp_path / "moved")
    code, stdout, stderr = shell(
        "run", moved / "experiment.toml", "--out", tmp_path / "run", "--no-figure", "--json"
    )
    assert code == 0, stderr
    assert json.loads(stdout)["accuracy_mean"] == triangle["accuracy_mean"]
    assert json.loads(stdout)["packets_lost"] == triangle["packets_lost"]
