"""Which model of a site folder is in use, and what the size limit deletes."""

import errno
import os
import shutil
from contextlib import suppress
from itertools import count

import pytest

from coordinator.results.history.chosen_run import choose_model
from node.control.earlier_models import open_start_files
from node.control.site_files import LocalFiles
from node.host.site_folder import SiteFolder
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.stored.site import read_site
from protocol.stored.site_models import FINISHED_MODELS, Finished, model_in_use, site_models
from protocol.wire.messages.from_coordinator import Welcome

MODEL, MODEL_BYTES = "device-0.safetensors", 100_000


@pytest.fixture(autouse=True)
def without_flushing(monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)


def take_part(folder, name, end="finished", limit=0, start_from=""):
    """Write the files of a run whose name is a letter; its model repeats that letter."""
    experiment = Experiment(name=name, log={"max_site_bytes": limit}, model={"start_from": str(start_from)})
    welcome = Welcome(
        run_id=name, correction_epoch=0, device=0, incarnation=0, experiment=experiment, run_dir=""
    )
    with open_start_files(None, welcome, folder):
        files = LocalFiles(welcome, SiteFolder.create(welcome, folder))
    files.begin(None)
    with files.writing("checkpoints/device-0-1.safetensors", is_checkpoint=True) as draft:
        draft.write_bytes(bytes(MODEL_BYTES))
    files.finished = Finished(time_s=0, rounds=1) if end == "finished" else None
    if end != "killed":
        with files.writing(MODEL) as draft:
            draft.write_text(name * MODEL_BYTES)


def in_use(folder):
    place = model_in_use(folder)
    name = read_site(place).run_id
    assert (place / MODEL).read_text() == name * MODEL_BYTES
    assert f'name = "{name}"' in (place / "experiment.toml").read_text()
    return name


def kept(folder):
    return "".join(sorted({site.run_id for site in site_models(folder).values()}))


def test_only_a_finished_run_replaces_a_finished_model(tmp_path, capsys):
    ends = "stopped", "stopped", "finished", "killed", "stopped", "finished"
    for name, end, expected in zip("abcdef", ends, "abcccf", strict=True):
        take_part(tmp_path, name, end)
        assert in_use(tmp_path) == expected
    for asked, line in ("", "run f\n"), ("c", "run c\n"), ("e", "not known to have finished\n"):
        assert in_use(choose_model(tmp_path, asked)) == (asked or "f")
        assert capsys.readouterr().err.endswith(line)
    with pytest.raises(BadInput, match=r"use one of f \(in use\), c, \w \(may be unfinished\)"):
        choose_model(tmp_path, "d")


@pytest.mark.parametrize("is_old", [False, True])
def test_a_model_is_in_use_whenever_the_disk_stops(tmp_path, monkeypatch, is_old):
    """From some operation on, all fail, including those that clean up; so this also covers a kill."""
    take_part(tmp_path / "before", "a")
    if is_old:
        shutil.rmtree(tmp_path / "before" / FINISHED_MODELS)

    def failing(real):
        def call(*arguments, **options):
            if next(calls) >= num_working:
                raise OSError(errno.ENOSPC, "full")
            return real(*arguments, **options)

        return call

    for num_working in count():
        folder, calls = shutil.copytree(tmp_path / "before", tmp_path / str(num_working)), count()
        with monkeypatch.context() as patch, suppress(OSError, RunError):
            for name in ("mkdir", "rename", "replace", "link", "rmdir"):
                patch.setattr(os, name, failing(getattr(os, name)))
            take_part(folder, "b", limit=1)
        before = in_use(folder)
        take_part(folder, "c", "stopped", limit=1)
        assert in_use(folder) == before
        assert before == "a" or (model_in_use(folder) / "finished.json").exists()
        if next(calls) <= num_working:
            break
    assert before == "b"


def test_a_model_that_an_earlier_release_moved_aside_is_used(tmp_path):
    take_part(tmp_path, "a")
    take_part(tmp_path, "b", "killed")
    shutil.rmtree(tmp_path / FINISHED_MODELS)
    assert in_use(tmp_path) == "a"
    take_part(tmp_path, "b", "stopped", limit=1)
    assert in_use(tmp_path) == "a"


def test_the_limit_spares_models_of_an_earlier_release_until_a_run_has_finished(tmp_path):
    take_part(tmp_path, "a")
    take_part(tmp_path, "b", "stopped")
    shutil.rmtree(tmp_path / FINISHED_MODELS)
    take_part(tmp_path, "c", "killed", limit=1)
    assert kept(tmp_path) == "ab"
    take_part(tmp_path, "d", limit=1)
    assert kept(tmp_path) == "d"


@pytest.mark.parametrize(("limit", "expected"), [(0, "abcde"), (250_000, "cde"), (1, "e")])
def test_the_limit_deletes_the_oldest_models(tmp_path, limit, expected):
    (notes := tmp_path / "earlier/notes").mkdir(parents=True)
    for name in "abcde":
        take_part(tmp_path, name, limit=limit)
    assert kept(tmp_path) == expected
    assert len(list(tmp_path.rglob("checkpoints/*"))) == (1 if limit else 5)
    assert notes.exists()


def test_the_limit_spares_models_that_a_prediction_or_a_restart_reads(tmp_path):
    for name in "abc":
        take_part(tmp_path, name)
    choose_model(tmp_path, "a")
    take_part(tmp_path, "d", limit=1, start_from=tmp_path)
    assert kept(tmp_path) == "acd"


def test_site_that_has_never_trained_has_no_model_yet(tmp_path):
    (tmp_path / ".status.json").write_text("{}")
    with pytest.raises(BadInput, match="has no model yet"):
        choose_model(tmp_path, "")
