"""Workers of pytest-xdist share the folders of costly fixtures."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.build_once import build_once


def test_one_worker_builds_for_all(tmp_path):
    built = []

    def build(folder):
        built.append(folder)
        return "output"

    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(build_once, [build] * 4, [tmp_path] * 4))
    [folder] = built
    assert results == [(folder, "output")] * 4


def test_failed_build_leaves_nothing_to_the_next_worker(tmp_path):
    names = iter(["failed", "built"])

    def build(folder):
        name = next(names)
        (folder / name).touch()
        assert name == "built"

    with pytest.raises(AssertionError):
        build_once(build, tmp_path)
    folder, _ = build_once(build, tmp_path)
    assert [file.name for file in folder.iterdir()] == ["built"]


def test_each_key_has_its_own_folder(tmp_path):
    def build(folder):
        return folder.name

    first, other, again = (build_once(build, tmp_path, key) for key in ("a", "b", "a"))
    assert first == again != other
