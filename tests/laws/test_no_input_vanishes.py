"""A folder of data that cannot be read is refused by name."""

import errno
import os

import pytest

from node.site.error_texts import shared_text
from node.workloads.data.kinds.image_folder import files_below, split_folders
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data

FOLDERS = ["", "train", "train/cat", "train/cat/indoors", "test"]


@pytest.mark.parametrize("unreadable", FOLDERS)
def test_an_unreadable_folder_is_refused_at_any_depth(tmp_path, monkeypatch, unreadable):
    for name in FOLDERS:
        (tmp_path / name).mkdir(exist_ok=True)
    scandir = os.scandir

    def refusing(folder):  # root may read a folder of any mode
        if folder == tmp_path / unreadable:
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(folder))
        return scandir(folder)

    monkeypatch.setattr(os, "scandir", refusing)
    with pytest.raises(BadInput) as refused:
        [*map(files_below, split_folders(Data(kind="image_folder", file=str(tmp_path))))]
    assert str(refused.value).startswith(f"{tmp_path / unreadable}: ")
    assert "cat" not in shared_text(refused.value)
