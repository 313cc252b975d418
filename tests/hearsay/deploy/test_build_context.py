"""The build of a rendered file: its sources, its tag, and the caches that replace downloads."""

import shlex
from dataclasses import replace
from functools import cache
from zipfile import ZipFile

import pytest
import yaml
from hatchling.builders.wheel import WheelBuilder

from coordinator.launch.scripts.user_script import UserScript
from hearsay.deploy import build_context, rendered
from hearsay.deploy.build_context import BuildContext
from hearsay.deploy.compose import render_compose
from hearsay.deploy.compose_input import ComposeInput
from hearsay.deploy.images import parse_base_image
from hearsay.deploy.rendered import DEVICES, require_current_file
from hearsay.manual.contents import LISTED
from protocol.errors import BadInput
from tests.support import ROOT
from tests.support.rendering import ALIKE, SURVEY, experiment

SCRIPTS = experiment(devices=2, training={"loop": "script"})
hearsay_files = cache(lambda read=build_context._hearsay_files: list(read()))


@pytest.fixture(autouse=True)
def sources_are_read_once(monkeypatch):
    monkeypatch.setattr(build_context, "_hearsay_files", hearsay_files)


@pytest.fixture
def source(tmp_path):
    (tmp_path / "train.py").touch()
    script = UserScript(("python", "train.py"), tmp_path)
    return ComposeInput(tmp_path / "e.toml", out=tmp_path / "compose.yaml", script=script)


def services(wanted, source, survey=None, build=None):
    return yaml.safe_load(render_compose(wanted, survey, source, cores=1, build=build))["services"]


def test_context_builds_the_wheel_of_the_checkout(source, tmp_path):
    def code_in_wheel(folder):
        [wheel] = WheelBuilder(str(folder)).build(directory=str(tmp_path), versions=["standard"])
        with ZipFile(wheel) as opened:
            return {name for name in opened.namelist() if not name.startswith("hearsay/bundled/docs/")}

    build = BuildContext.of(SCRIPTS, source)
    build.write()
    assert code_in_wheel(build.folder) == code_in_wheel(ROOT)
    assert [page for page in LISTED if not (build.folder / f"docs/{page}.md").is_file()] == []


def test_tag_follows_the_packages_and_not_the_script(source, tmp_path):
    def image():
        return BuildContext.of(SCRIPTS, source).image

    plain = image()
    (tmp_path / "train.py").write_text("import torch\n")
    assert image() == plain
    (tmp_path / "train.py").write_text("from transformers import Trainer\n")
    assert BuildContext.of(SCRIPTS, source).extras == ("pretrained",)
    images = {plain, image()}
    (tmp_path / "requirements.txt").write_text("./a-1.0-py3-none-any.whl\n")
    for content in (b"one", b"two"):
        (tmp_path / "a-1.0-py3-none-any.whl").write_bytes(content)
        images.add(image())
    assert len(images) == 4


def test_base_image_keeps_its_torch(source, tmp_path, capsys):
    (tmp_path / "requirements.txt").write_text("torch==2.7.1+cu126\n")
    default = BuildContext.of(SCRIPTS, source)
    assert "is ignored; the image keeps torch" in capsys.readouterr().err
    builds = [BuildContext.of(SCRIPTS, replace(source, base_image=name)) for name in ("a:1", "a:2")]
    assert "warning" not in capsys.readouterr().err
    assert len({one.image for one in (default, *builds)}) == 3
    assert builds[0].files["project/torch.txt"] == b"torch==2.7.1\n"
    assert b"torch" not in builds[0].files["project/requirements.txt"]


@pytest.mark.parametrize("name", ["base", "nvcr.io/nvidia/pytorch:25.06-py3", "localhost:5000/a_b/c:V1"])
def test_names_of_images(name):
    assert parse_base_image(name) == name
    for wrong in ("", f"./{name}", f"{name}/", f"{name} x", f"${name}"):
        with pytest.raises(BadInput, match="expected the name of an image"):
            parse_base_image(wrong)


def test_one_image_is_built_for_all_services(tmp_path):
    (tmp_path / "requirements.txt").write_text("not read = without code")
    source = ComposeInput(tmp_path / "e.toml", out=tmp_path / "cluster.yaml")
    wanted = experiment(**ALIKE, log={"sinks": ["tensorboard"]}, resources={"gpus": "all"})
    build = BuildContext.of(wanted, source)
    found = services(wanted, source, SURVEY, build)
    assert {(one["image"], one["pull_policy"]) for one in found.values()} == {(build.image, "never")}
    assert build.image.startswith("hearsay-node-cuda:")
    assert [one["build"] for one in found.values() if "build" in one] == [
        {
            "context": "./.hearsay/cluster",
            "dockerfile": "docker/Dockerfile",
            "target": "node",
            "args": ["TORCH_INDEX=${TORCH_INDEX:-}", "PIP_INDEX_URL", "EXTRAS=tensorboard"],
        }
    ]


@pytest.mark.parametrize("changed", ["requirements.txt", "base.txt", "lab/setup.py"])
def test_outdated_file_is_refused(source, tmp_path, monkeypatch, changed):
    (tmp_path / "lab").mkdir()
    for name, text in {"requirements.txt": "-r base.txt", "base.txt": "-e lab", "lab/setup.py": ""}.items():
        (tmp_path / name).write_text(text)
    hashes = BuildContext.of(SCRIPTS, source).files["project/installed-from.json"].decode()
    monkeypatch.setattr(rendered, "INSTALLED_FROM", tmp_path / "hashes.json")
    rendered.INSTALLED_FROM.write_text(hashes.replace("/experiments", str(tmp_path)))
    monkeypatch.setenv(DEVICES, services(SCRIPTS, source)["coordinator"]["environment"][DEVICES])
    require_current_file(SCRIPTS)
    with pytest.raises(BadInput, match=r"^devices = 4: the Compose file has containers for 2; repeat "):
        require_current_file(experiment(**ALIKE))
    (tmp_path / changed).write_text("edited")
    with pytest.raises(BadInput, match=f"{changed}: has changed"):
        require_current_file(SCRIPTS)


def test_requirements_beside_the_script_come_first(tmp_path):
    (tmp_path / "src").mkdir()
    for name in ("requirements.txt", "src/requirements.txt", "src/train.py"):
        (tmp_path / name).touch()
    source = ComposeInput(tmp_path / "e.toml", script=UserScript(("python", "src/train.py"), tmp_path))
    assert BuildContext.of(SCRIPTS, source).requirements == tmp_path / "src/requirements.txt"


def mounts(service):
    return {one["target"]: (one["source"], one["read_only"]) for one in service["volumes"] if "target" in one}


def test_data_set_comes_from_the_cache_or_rendering_says_how(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("HEARSAY_DATA", str(tmp_path / "cache"))
    source = ComposeInput(tmp_path / "e.toml")
    wanted = experiment(**ALIKE, data={"kind": "fashion_mnist"})
    assert mounts(services(wanted, source, SURVEY)["node"]) == {"/data": (str(tmp_path / "cache"), True)}
    assert capsys.readouterr().err == ""
    missing = SURVEY.model_copy(update={"data_missing": ("train-images",)})
    assert "./data:/data:ro" in services(wanted, source, missing)["node"]["volumes"]
    assert "--fetch" in capsys.readouterr().err


def test_devices_mount_only_their_pretrained_model(tmp_path):
    model = tmp_path / "hub/models--owner--net"
    store = tmp_path / "hub/blobs"
    (model / "snapshots/123").mkdir(parents=True)
    store.mkdir()
    (store / "weights").touch()
    (store / "of-another-site").touch()
    (model / "snapshots/123/model.safetensors").symlink_to("../../../blobs/weights")
    survey = SURVEY.model_copy(update={"hub_snapshot": str(model / "snapshots/123")})
    wanted = experiment(**ALIKE, model={"kind": "pretrained", "name": "owner/net"})
    found = services(wanted, ComposeInput(tmp_path / "project/e.toml"), survey)
    hub = found["node"]["environment"]["HF_HUB_CACHE"]
    assert mounts(found["node"]) == {
        f"{hub}/{model.name}": (str(model), True),
        f"{hub}/blobs/weights": (str(store / "weights"), True),
    }
    assert 'model.revision="123"' in shlex.split(found["coordinator"]["command"])
    data = {"kind": "table", "file": str(tmp_path / "project/t.csv"), "encoder": "pretrained"}
    data["encoder_model"] = "owner/net@main"
    wanted = experiment(**ALIKE, data=data, model={"kind": "tabular"})
    encoded = services(wanted, ComposeInput(tmp_path / "project/e.toml"), survey)
    assert mounts(found["node"]).items() <= mounts(encoded["node"]).items()
    assert 'data.encoder_model="owner/net@123"' in shlex.split(encoded["coordinator"]["command"])


def test_scripts_mount_the_caches_that_exist_but_no_token(source, tmp_path, monkeypatch):
    for name in ("HF_HOME", "HF_HUB_CACHE", "HF_DATASETS_CACHE", "TORCH_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    (tmp_path / "huggingface/hub").mkdir(parents=True)
    node = services(SCRIPTS, source)["node-0"]
    assert mounts(node) == {
        node["environment"]["HF_HUB_CACHE"]: (str(tmp_path / "huggingface/hub"), False),
        "/experiments": ("./.", False),
    }
