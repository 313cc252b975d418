"""Output and stored experiments of a Compose run have the paths of the host."""

import tomllib
from pathlib import Path

import pytest

from hearsay.deploy import host_paths
from hearsay.deploy.host_paths import HostPaths


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("run folder: /runs/a-1", "run folder: runs/a-1"),
        (
            "/experiments/rows.csv: cannot be read; see /runs.",
            "../experiments/rows.csv: cannot be read; see runs.",
        ),
        ("/home/runs/a http://host/runs /runs-old /runs.csv ./runs", None),
    ],
)
def test_only_mounted_folders_are_translated(text, shown):
    assert HostPaths("./runs", "../experiments").in_text(text) == (shown or text)


STORED = """\
# hearsay 0.7.0
# run a-1
folder = "/experiments"

[data]
file = "/experiments/site-{device}.csv"
label = "/experiments"

[model]
name = "owner/net"
start_from = "RUNS/earlier"

[graph]
file = "edges.txt"
"""


@pytest.mark.parametrize(("folder", "seen"), [("./.", "../.."), ("../experiments", "../../../experiments")])
def test_stored_paths_lead_to_the_files_on_the_host_and_back(tmp_path, monkeypatch, folder, seen):
    monkeypatch.setattr(host_paths, "RUNS", str(tmp_path))
    file = tmp_path / "a-1/experiment.toml"
    file.parent.mkdir()
    stored = STORED.replace("RUNS", str(tmp_path))
    file.write_text(stored)

    HostPaths("/elsewhere", folder).store_for_host(file.parent)
    assert file.read_text() == stored

    HostPaths("./runs", folder).store_for_host(file.parent)
    assert tomllib.loads(file.read_text()) == {
        "folder": seen,
        "data": {"file": f"{seen}/site-{{device}}.csv", "label": "/experiments"},
        "model": {"name": "owner/net", "start_from": "../earlier"},
        "graph": {"file": "edges.txt"},
    }
    HostPaths("./runs", folder).store_for_containers(file.parent)
    assert file.read_text() == stored


def test_a_file_in_a_moved_mount_is_resumed_under_its_path_in_the_containers(tmp_path, monkeypatch):
    monkeypatch.setattr(host_paths, "RUNS", str(tmp_path))
    file = tmp_path / "experiment.toml"
    file.write_text('[data]\nfile = "/disk/rows.csv"\n')
    paths = HostPaths("./runs", ".", {"/disk": "/home/a/disk"})
    paths.store_for_host(tmp_path)
    assert tomllib.loads(file.read_text())["data"]["file"] == "/home/a/disk/rows.csv"
    paths.store_for_containers(tmp_path, [Path("/disk/rows.csv")])
    assert tomllib.loads(file.read_text())["data"]["file"] == "/disk/rows.csv"
