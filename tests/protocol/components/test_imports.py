"""Custom components in several files."""

import json

import pytest

from protocol.components.imports import import_file, imported_files
from protocol.components.loader import code_hash, explain_custom_error
from protocol.experiment.files.toml_file import by_content, is_same, load

FILES = {
    "mine.py": "import json, nets.deep\nfrom blocks import WIDTH\ndef late():\n    import broken",
    "nets/__init__.py": "",
    "nets/deep.py": "from . import last\nfrom nets.last import blocks",
    "nets/last.py": "import blocks",
    "blocks.py": "WIDTH = 1",
    "broken.py": "1 / 0",
    "json.py": "",
    "unused.py": "",
    "study.toml": "model.kind = 'mine:late'",
}


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def test_each_folder_has_its_own_modules_and_installed_ones_come_first(tmp_path):
    for width in (1, 2):
        mine = import_file(
            write(tmp_path / str(width), FILES | {"blocks.py": f"WIDTH = {width}"}) / "mine.py"
        )
        assert mine.WIDTH == mine.nets.deep.blocks.WIDTH == width
        assert mine.json is json
    with pytest.raises(ZeroDivisionError) as raised:
        mine.late()
    assert "1 / 0" in explain_custom_error(raised.value)


def test_a_file_that_is_missing_beside_a_copy_has_a_remedy(tmp_path, monkeypatch):
    monkeypatch.chdir(write(tmp_path, {"gains.txt": "1"}))
    source = "from pathlib import Path\ndef read(name): Path(__file__).with_name(name).read_text()"
    copy = import_file(write(tmp_path / "run", {"part.py": source}) / "part.py")
    for name in ("gains.txt", "nowhere.txt"):
        with pytest.raises(FileNotFoundError) as raised:
            copy.read(name)
        assert (f"open {name!r} without __file__" in explain_custom_error(raised.value)) == (
            name == "gains.txt"
        )


def test_part_in_a_package_works_from_its_copies(tmp_path):
    part = write(tmp_path / "study", FILES) / "nets/deep.py"
    copies = {name: file.read_text() for name, file in (imported_files(part) | {"deep.py": part}).items()}
    for file in (part, write(tmp_path / "run", copies) / "deep.py"):
        assert import_file(file).last.blocks.WIDTH == 1


def test_imported_files_belong_to_the_experiment(tmp_path):
    study = load(write(tmp_path, FILES) / "study.toml")
    assert FILES.keys() - imported_files(tmp_path / "mine.py") == {
        "mine.py",
        "json.py",
        "unused.py",
        "study.toml",
    }
    content, hashed = by_content(study), code_hash({"model.kind": study.model.kind})
    write(tmp_path, {"blocks.py": "WIDTH = 2"})
    assert by_content(study) != content
    assert code_hash({"model.kind": study.model.kind}) != hashed


def test_run_without_copies_of_imported_files_is_recognised(tmp_path):
    files = FILES | {"study.toml": f"folder = '{tmp_path}'\n{FILES['study.toml']}"}
    study = load(write(tmp_path / "study", files) / "study.toml")
    ran = load(
        write(tmp_path / "run", {name: files[name] for name in ("mine.py", "study.toml")}) / "study.toml"
    )
    assert is_same(ran, study)
    write(tmp_path / "run", {"blocks.py": "WIDTH = 2"})
    assert not is_same(ran, study)


@pytest.mark.parametrize("init", [(), ("__init__.py",)], ids=["namespace", "regular"])
@pytest.mark.parametrize("package", ["experiments", "tests", "plots"])
def test_user_package_is_not_hidden_by_a_folder_on_the_path(tmp_path, monkeypatch, package, init):
    monkeypatch.syspath_prepend(write(tmp_path / "other", {"plots/theirs.py": "WIDTH = 1"}))
    files = {f"{package}/{name}": "WIDTH = 8" for name in ("mine.py", *init)}
    net = write(tmp_path / "study", files | {"net.py": f"from {package}.mine import WIDTH"}) / "net.py"
    assert import_file(net).WIDTH == 8
    assert imported_files(net).keys() == files.keys()
