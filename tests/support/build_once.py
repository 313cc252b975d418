"""Folders of costly fixtures, which one worker of pytest-xdist builds for all."""

import json
import tempfile
from hashlib import sha256
from pathlib import Path

from protocol.host.storage.files import holding_lock


def build_once(build, common, key=""):
    """Call `build(folder)` in the first worker that asks; return that folder and the result, which is JSON.

    Other workers read the folder at any time, so a test that changes it needs a copy.

    common: a folder that all workers know.
    key: distinguishes the folders that one function builds.
    """
    name = f"{build.__module__}-{build.__code__.co_firstlineno}-{sha256(key.encode()).hexdigest()[:16]}"
    record = common / name / "built.json"
    record.parent.mkdir(parents=True, exist_ok=True)
    with holding_lock(record.parent):
        if not record.exists():
            folder = tempfile.mkdtemp(dir=record.parent)  # a build that has failed may have left files
            record.write_text(json.dumps([folder, build(Path(folder))]))
    folder, result = json.loads(record.read_text())
    return Path(folder), result
