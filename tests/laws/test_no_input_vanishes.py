"""A folder that cannot be read is refused by name."""

import errno
import os
from pathlib import Path

import pytest

from coordinator.results.sites.reader import find_sites, read_sites
from hearsay.sweeps.analysis.frames import runs_in
from node.site.error_texts import shared_text
from node.workloads.data.kinds.image_folder import files_below, split_folders
from node.workloads.images.hugging_face import find_splits
from node.workloads.pretrained.hub import locate
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data, Model
from protocol.stored.site import SITE_LOG

FOLDERS = ["", "train", "train/cat", "train/cat/indoors", "test"]


def deny(monkeypatch, unreadable):
    """Make a folder unreadable; root may read one of any mode."""
    scandir = os.scandir

    def refusing(folder):
        if Path(folder) == unreadable:
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(folder))
        return scandir(folder)

    monkeypatch.setattr(os, "scandir", refusing)


@pytest.mark.parametrize("unreadable", FOLDERS)
def test_an_unreadable_folder_is_refused_at_any_depth(tmp_path, monkeypatch, unreadable):
    for name in FOLDERS:
        (tmp_path / name).mkdir(exist_ok=True)
    deny(monkeypatch, tmp_path / unreadable)
    with pytest.raises(BadInput) as refused:
        [*map(files_below, split_folders(Data(kind="image_folder", file=str(tmp_path))))]
    assert str(refused.value).startswith(f"{tmp_path / unreadable}: ")
    assert "cat" not in shared_text(refused.value)


@pytest.mark.parametrize(
    ("unreadable", "read"),
    [
        ("run", runs_in),
        ("site", lambda folder: find_sites([folder])),
        (f"site/{SITE_LOG}", lambda folder: read_sites([folder / "site"])),
        ("cifar10/data", lambda folder: find_splits("cifar10", folder)),
        ("model", lambda folder: locate(Model(kind="pretrained", name=str(folder / "model")))),
    ],
)
def test_every_reader_of_folders_names_an_unreadable_one(tmp_path, monkeypatch, unreadable, read):
    (tmp_path / unreadable).mkdir(parents=True)
    deny(monkeypatch, tmp_path / unreadable)
    with pytest.raises(BadInput, match=f"^{tmp_path / unreadable}: cannot be read"):
        read(tmp_path)
