"""A tokenizer travels in the file of its model, and brings neither code nor files for other places."""

from base64 import b64encode
from io import BytesIO
from pathlib import Path
from types import SimpleNamespace
from zipfile import ZipFile

import pytest
import torch
from safetensors.torch import save_file

from node.workloads.export import export_model
from node.workloads.pretrained.processor_files import PROCESSOR, pack_processor, unpack_processor
from protocol.errors import BadInput
from protocol.host.notes import take_warnings
from tests.support.rehearsal import scripted


def archive_with(name):
    packed = BytesIO()
    with ZipFile(packed, "w") as archive:
        archive.writestr(name, "text")
    return b64encode(packed.getvalue()).decode()


def test_data_files_arrive_without_code_and_replace_nothing(tmp_path):
    def save(folder):
        Path(folder, "templates").mkdir()
        for name in ("tokenizer.json", "templates/tools.jinja", "tokenization.py", "config.json"):
            Path(folder, name).write_text(name)

    (tmp_path / "config.json").write_text("of the model")
    unpack_processor(pack_processor(SimpleNamespace(save_pretrained=save))[PROCESSOR], tmp_path)
    found = {file.read_text() for file in tmp_path.rglob("*.*")}
    assert found == {"tokenizer.json", "templates/tools.jinja", "of the model"}


def test_tokenizer_that_cannot_be_saved_costs_only_a_warning(capsys):
    def save(_):
        raise TypeError("a custom normaliser")

    assert pack_processor(SimpleNamespace(save_pretrained=save)) == {}
    assert "a custom normaliser" in capsys.readouterr().err
    reported = take_warnings()[-1]
    assert "tokenizer" in reported
    assert "normaliser" not in reported  # a warning leaves a site


@pytest.mark.parametrize(
    "text", ["cut", archive_with("../outside.json"), archive_with("code.py")], ids=["cut", "path", "code"]
)
def test_damaged_tokenizer_leaves_no_export(tmp_path, text):
    save_file({"weight": torch.ones(1)}, tmp_path / "device-0.safetensors", {PROCESSOR: text})
    with pytest.raises(BadInput, match=r"device-0\.safetensors: its tokenizer is damaged"):
        export_model(scripted(), tmp_path, 0, tmp_path / "out")
    assert [file.name for file in tmp_path.iterdir()] == ["device-0.safetensors"]
