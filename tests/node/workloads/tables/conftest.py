"""Each test has its own file and its own cache."""

import pytest


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setenv("HEARSAY_CACHE", str(tmp_path / "cache"))
    return tmp_path / "t.csv"
