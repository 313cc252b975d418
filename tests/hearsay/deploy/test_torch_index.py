"""The device image takes only torch from PyTorch's index, which has few versions of other packages."""

import json
import os
import re
import shutil
import subprocess
import venv
from zipfile import ZipFile

import pytest

from tests.support import ROOT


def publish(index, name, version, requires=(), python="py3"):
    """Add an empty wheel to a package index in a folder."""
    stem = f"{name}-{version}"
    wheel = index / name / f"{stem}-{python}-none-any.whl"
    wheel.parent.mkdir(parents=True)
    (wheel.parent / "index.html").write_text(f'<a href="{wheel.name}">{wheel.name}</a>')
    metadata = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}"]
    metadata += [f"Requires-Dist: {one}" for one in requires]
    with ZipFile(wheel, "w") as archive:
        archive.writestr(f"{stem}.dist-info/METADATA", "\n".join(metadata))
        archive.writestr(f"{stem}.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        archive.writestr(f"{stem}.dist-info/RECORD", "")


def commands_of(stage):
    """Return the shell commands of a stage of the Dockerfile."""
    dockerfile = (ROOT / "docker/Dockerfile").read_text().replace("\\\n", " ")
    text = dockerfile.partition(f" AS {stage}\n")[2].partition("\nFROM ")[0]
    return re.findall(r"^RUN (?:--mount=\S+\s+)*(.*)", text, re.MULTILINE)


@pytest.mark.processes
@pytest.mark.parametrize(("python", "torch"), [("py2", "2.0+cpu"), ("py3", "1.9")], ids=["index", "wheel"])
def test_pinned_dependencies_of_torch_come_from_the_main_index(tmp_path, python, torch):
    """A local wheel of torch replaces the pinned version, unless it is for another Python."""
    publish(tmp_path / "local", "torch", "1.9", requires=["markupsafe"], python=python)
    publish(tmp_path / "main", "torch", "2.0", requires=["markupsafe"])
    publish(tmp_path / "main", "markupsafe", "3.1")
    publish(tmp_path / "torch", "torch", "2.0+cpu", requires=["markupsafe"])
    publish(tmp_path / "torch", "markupsafe", "3.0")
    (tmp_path / "constraints.txt").write_text("torch==2.0\nmarkupsafe==3.1\n")
    project = {"dependencies": [], "optional-dependencies": {"node": ["torch"], "privacy": []}}
    (tmp_path / "project.json").write_text(json.dumps(project))
    shutil.copy(ROOT / "docker/requirements.py", tmp_path)
    (tmp_path / "strip.sh").touch()
    (tmp_path / "local/torch").rename(tmp_path / "wheels")
    venv.create(tmp_path / "image", with_pip=True)
    variables = {
        "PATH": f"{tmp_path}/image/bin{os.pathsep}{os.defpath}",
        "PIP_CONFIG_FILE": os.devnull,
        "PIP_NO_CACHE_DIR": "1",
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
        "PIP_INDEX_URL": (tmp_path / "main").as_uri(),
        "TORCH_INDEX": (tmp_path / "torch").as_uri(),
    }

    for command in commands_of("packages-node"):
        subprocess.check_call(["sh", "-c", command.replace("/wheels", "wheels")], cwd=tmp_path, env=variables)

    installed = subprocess.check_output(["pip", "freeze"], env=variables, text=True)
    assert installed.split() == ["markupsafe==3.1", f"torch=={torch}"]
