"""Text files as saved by editors and spreadsheets."""

import codecs
import logging
from types import SimpleNamespace

import pytest
from openpyxl import Workbook

from node.workloads.data.kinds.problems import _records
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.host.storage.text_file import decode_text, read_text

TEXT = 'name = "x"  # für später\ndevices = 5\n'


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.encode("utf-16"),
        codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
        TEXT.encode("utf-32"),
        TEXT.encode("cp1252"),
        TEXT.replace("\n", "\r\n").encode("utf-16"),
        TEXT.replace("\n", "\r").encode(),
    ],
    ids=["utf-8", "marked utf-8", "utf-16", "utf-16 big-endian", "utf-32", "cp1252", "windows", "old mac"],
)
def test_encodings(tmp_path, data):
    file = tmp_path / "experiment.toml"
    file.write_bytes(data)
    assert read_text(file, "") == TEXT
    assert load(file).devices == 5


@pytest.mark.parametrize(
    "data",
    ["# \u3001".encode("shift-jis"), TEXT.encode("utf-16")[:-1], TEXT.encode("utf-16-le")],
    ids=["shift-jis", "cut off", "no mark"],
)
def test_unknown_encodings_are_refused(tmp_path, data):
    file = tmp_path / "experiment.toml"
    file.write_bytes(data)
    with pytest.raises(BadInput) as error:
        load(file)
    assert str(error.value) == (
        f"{file}: is not text in UTF-8, Windows-1252 or UTF-16 with a byte-order mark; save the file as UTF-8"
    )


@pytest.mark.parametrize(
    "declaration", ["", '<?xml version="1.0" encoding="koi8-r"?>', "<meta charset=koi8-r>"]
)
def test_declarations_and_installed_detectors_have_no_say(declaration, monkeypatch):
    monkeypatch.setattr("bs4.dammit.chardet_module", SimpleNamespace(detect=lambda _: {"encoding": "koi8-r"}))
    text = f"{declaration}5 € für"
    assert decode_text(text.encode(), "file") == (text, "utf-8")
    assert decode_text(text.encode("cp1252"), "file") == (text, "windows-1252")
    with pytest.raises(BadInput, match="is not text"):
        decode_text(declaration.encode() + b"\x81", "file")


@pytest.mark.parametrize("data", [b"", codecs.BOM_UTF8])
def test_empty_file_logs_nothing(data, monkeypatch):
    logged = []
    monkeypatch.setattr(logging.getLogger("bs4.dammit"), "handle", logged.append)
    assert decode_text(data, "file") == ("", "utf-8")
    assert logged == []


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
def test_json_lines_are_decoded_like_other_files(tmp_path, encoding):
    file = tmp_path / "problems.jsonl"
    file.write_text('{"prompt": "5 € für"}\r\n{"prompt": "b"}\r\n', encoding=encoding)
    assert [record["prompt"] for _, record in _records(str(file))] == ["5 € für", "b"]


def test_workbook_is_named_as_one(tmp_path):
    Workbook().save(tmp_path / "trace.xlsx")
    with pytest.raises(BadInput, match=r"^trace: is a workbook .* save it as CSV"):
        read_text(tmp_path / "trace.xlsx", "trace")
