"""The revision of Hearsay that a run records."""

import json
import subprocess
from importlib.metadata import PathDistribution

import pytest

from coordinator.results.folder import run_folder
from tests.support import ROOT


@pytest.mark.optional
@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="needs a checkout")
def test_checkout():
    head = subprocess.run(["git", "rev-parse", "HEAD"], cwd=ROOT, capture_output=True, text=True, check=False)
    assert (head.stdout[:12] or "unknown") in run_folder.git_revision()


@pytest.mark.parametrize(
    ("origin", "revision"),
    [
        (json.dumps({"url": "file:///h", "vcs_info": {"vcs": "git", "commit_id": "ab" * 20}}), "ab" * 6),
        (json.dumps({"url": "file:///h.whl", "archive_info": {}}), "unknown"),
        ("damaged", "unknown"),
        (None, "unknown"),
    ],
)
def test_installation(origin, revision, tmp_path, monkeypatch):
    if origin:
        (tmp_path / "direct_url.json").write_text(origin)
    monkeypatch.setattr(run_folder, "PACKAGES", tmp_path)
    monkeypatch.setattr(run_folder, "distribution", lambda _: PathDistribution(tmp_path))
    assert run_folder.git_revision() == revision
