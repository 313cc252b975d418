"""A huge file in the place of a small one is refused by its size, without being read."""

from pathlib import Path

import pytest

from coordinator.network.cells import read_rows
from protocol.data.given_schema import read_dictionary
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.host.network.keys import read_key_file, read_secret

READERS = {
    "experiment": load,
    "dictionary": read_dictionary,
    "table": lambda file: read_rows(file, "graph.file"),
    "key": read_key_file,
    "secret": read_secret,
}


@pytest.mark.parametrize("reader", READERS)
def test_the_size_is_checked_first(tmp_path, monkeypatch, reader):
    file = tmp_path / "huge.toml"
    with file.open("wb") as sparse:
        sparse.truncate(2**31)
    monkeypatch.setattr(Path, "read_bytes", lambda _: pytest.fail("it was read"))
    with pytest.raises(BadInput, match=r"huge\.toml: has 2,147,483,648 bytes, but the limit is"):
        READERS[reader](file)
