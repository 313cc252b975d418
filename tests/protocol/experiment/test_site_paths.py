"""Which files a site reads for the paths of an experiment."""

import pytest

from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load, paths_as_written, with_parts_in


@pytest.fixture
def resolve(tmp_path, monkeypatch):
    """Return a function that creates files, and gives an experiment of `a/hub` to the site in `b/site`."""
    hub = tmp_path / "a/hub"
    hub.mkdir(parents=True)
    monkeypatch.chdir(hub)
    file = hub / "experiment.toml"
    file.write_text('model.kind = "mlp"\ndata = {kind = "table", file = "consented/s-{device}.csv"}')

    def run(files, *overrides, is_old=False):
        for name in files.split():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).touch()
        experiment = load(file, overrides)
        written = {} if is_old else paths_as_written(experiment, file, overrides)
        return with_parts_in(experiment, tmp_path / "b/site", 1, written)

    return run


@pytest.mark.parametrize("is_old", [False, True])
def test_the_named_folder_comes_first(resolve, tmp_path, capsys, is_old):
    found = resolve("b/site/consented/s-1.csv b/site/s-1.csv a/hub/consented/s-1.csv", is_old=is_old)
    assert found.data.file == f"{tmp_path}/b/site/consented/s-{{device}}.csv"
    assert not capsys.readouterr().err


@pytest.mark.parametrize("folder", ["../data", "TMP/b/data"])
def test_a_path_may_leave_the_folder_of_the_site(resolve, tmp_path, folder):
    setting = f"data.file={folder.replace('TMP', str(tmp_path))}/s-{{device}}.csv"
    found = resolve("b/data/s-1.csv b/site/s-1.csv", setting)
    assert found.data.file == f"{tmp_path}/b/data/s-{{device}}.csv"


@pytest.mark.parametrize("folder", ["b/site", "a/hub/consented"])
def test_a_fallback_gets_a_note(resolve, tmp_path, capsys, folder):
    assert resolve(f"{folder}/s-1.csv").data.file == f"{tmp_path}/{folder}/s-{{device}}.csv"
    assert f"consented/s-1.csv: not found here, so {tmp_path}/{folder}/s-1.csv" in capsys.readouterr().err


def test_a_missing_file_has_the_path_of_the_site(resolve, tmp_path):
    assert resolve("").data.file == f"{tmp_path}/b/site/consented/s-{{device}}.csv"


@pytest.mark.parametrize("is_old", [False, True])
def test_two_files_never_become_one(resolve, is_old):
    with pytest.raises(BadInput, match=r"data\.file and data\.test_file name different files"):
        resolve("b/site/s-1.csv", "data.test_file=2027/s-{device}.csv", is_old=is_old)


@pytest.mark.parametrize(
    ("written", "used"), [("lab/net.py", "lab/net.py"), ("../net.py", "net.py"), ("env/net.py", "net.py")]
)
def test_code_comes_only_from_the_own_files_of_the_site(resolve, tmp_path, written, used):
    files = f"b/site/net.py b/site/env/pyvenv.cfg a/hub/{written} b/site/{written}"
    assert resolve(files, f"model.kind={written}:build").model.kind == f"{tmp_path}/b/site/{used}:build"
