"""`--mount`, and the links, arguments and settings that lead out of a project."""

import json
import os
import shlex
from pathlib import Path

import pytest
import yaml

from coordinator.launch.scripts.user_script import UserScript
from hearsay.deploy.compose import render_compose
from hearsay.deploy.compose_input import ComposeInput
from hearsay.deploy.host_paths import HOST_MOUNTS, HostPaths
from hearsay.deploy.user_mounts import parse_mounts
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.host.notes import note
from tests.support.rendering import SURVEY

SCRIPTS = 'devices = 4\ntraining.loop = "script"\n'
SITES = 'devices = 4\nmodel.kind = "mlp"\ndata = {kind = "table", file = "sites/{device}.csv"}\n'


@pytest.fixture
def disk(tmp_path, monkeypatch):
    """Return a folder with data, beside the working folder `project`."""
    for name in ("data/sounds/a.wav", "data/rows.csv", "project/train.py", "project/sites/1.csv"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(name)
    monkeypatch.chdir(tmp_path / "project")
    return tmp_path / "data"


@pytest.fixture
def render(disk, capsys):
    def render(*mounts, arguments=(), text=SCRIPTS, overrides=()):
        file = Path("e.toml")
        file.write_text(text)
        script = UserScript(("python", "train.py", *map(str, arguments)), Path.cwd())
        added = parse_mounts(list(map(str, mounts)), Path.cwd())
        source = ComposeInput(file, overrides, None, script if text == SCRIPTS else None, added)
        note.cache_clear()
        rendered = render_compose(load(file, overrides), None if source.script else SURVEY, source, cores=1)
        warnings = [line for line in capsys.readouterr().err.splitlines() if "warning" in line]
        return yaml.safe_load(rendered)["services"], warnings

    return render


def binds(service):
    return {Path(one["target"]): one for one in service["volumes"] if isinstance(one, dict)}


def read_in(service, path):
    """Read a file as the container would, which resolves links among its own mounts; None if it has none."""
    mounts = binds(service)

    def on_host(path):
        target = max((one for one in mounts if path.is_relative_to(one)), default=None)
        return target and Path(mounts[target].get("source", os.devnull), path.relative_to(target))

    reached = Path("/")
    for part in Path("/experiments", path).parts[1:]:
        reached = Path(os.path.normpath(reached / part))
        if (there := on_host(reached)) and there.is_symlink():
            reached = Path(os.path.normpath(reached.parent / there.readlink()))
    there = on_host(reached)
    return there.read_text() if there and there.is_file() else None


@pytest.mark.parametrize("is_relative", [False, True])
@pytest.mark.parametrize("kind", ["link", "argument"])
def test_what_lies_outside_is_named_and_the_advice_works(render, disk, kind, is_relative):
    written = "../data/sounds" if is_relative else str(disk / "sounds")
    arguments = [f"--sounds={written}"] * (kind == "argument")
    if kind == "link":
        Path("sounds").symlink_to(written)
    file = "sounds/a.wav" if kind == "link" else f"{written}/a.wav"

    services, [warning] = render(arguments=arguments)
    assert read_in(services["node-1"], file) is None
    assert warning.endswith(f"to {disk}/sounds, which containers do not see; add --mount {disk}/sounds")

    for mount in (shlex.split(warning)[-1], disk, "../data", *["sounds"] * (kind == "link")):
        services, warnings = render(mount, arguments=arguments)
        assert (read_in(services["node-1"], file), warnings) == ("data/sounds/a.wav", [])


def test_a_relative_mount_moves_the_cache_out_of_its_way(render):
    node = render("../data")[0]["node-0"]
    assert read_in(node, "../data/rows.csv") == "data/rows.csv"
    assert "./data:/caches/data:ro" in node["volumes"]
    assert node["environment"]["HEARSAY_DATA"] == "/caches/data"


def test_file_of_a_variant_is_found_as_it_is_written(render):
    text = (
        'devices = 4\nmodel.kind = "mlp"\n[variants.Ours]\ndata = {kind = "table", file = "../data/rows.csv"}'
    )
    services, _ = render(Path("../data").resolve(), text=text, overrides=("variant=Ours",))
    assert read_in(services["coordinator"], "../data/rows.csv") == "data/rows.csv"
    with pytest.raises(BadInput, match=r"^data\.file = .*: containers see only .* add --mount"):
        render(text=text, overrides=("variant=Ours",))


def test_only_devices_write_and_only_on_request(render, disk):
    services, _ = render(f"{disk}:/mnt/d", f"{disk}/sounds:/mnt/d/sounds:rw")
    read_only = {
        name: [binds(services[name])[Path(one)]["read_only"] for one in ("/mnt/d", "/mnt/d/sounds")]
        for name in ("node-0", "coordinator")
    }
    assert read_only == {"node-0": [True, False], "coordinator": [True, True]}


def test_no_false_alarm(render, disk):
    Path("own").symlink_to("sites")
    Path("absolute").symlink_to(Path("sites").resolve())
    Path("broken").symlink_to("/nowhere")
    Path("runs").symlink_to(disk)
    for folder in (".cache", "env"):
        Path(folder).mkdir()
        Path(folder, "python").symlink_to(disk)
    Path("env/pyvenv.cfg").touch()
    arguments = ["/dev/null", "/", "org/model", "https://a.example/b", Path("sites").resolve(), "/mnt/d/x"]
    services, warnings = render(f"{disk}/sounds:/mnt/d", arguments=arguments)
    assert warnings == []
    assert read_in(services["node-0"], "absolute/1.csv") == "project/sites/1.csv"


def test_many_links_get_one_warning_and_one_mount(render, disk):
    for number in range(20):
        (disk / f"{number}.png").write_text(str(number))
        Path(f"sites/{number}.png").symlink_to(f"../../data/{number}.png")
    _, [warning] = render()
    assert f"symbolic links in sites lead to {disk}, " in warning
    node = render(disk)[0]["node-0"]
    assert read_in(node, "sites/19.png") == "19"
    assert len(binds(node)) == len(binds(render()[0]["node-0"])) + 2


@pytest.mark.parametrize("name", ["a.invitations", "a.invitations/more", "device-0.invitation", "relay.key"])
def test_invitations_cannot_be_mounted(render, disk, name):
    (disk / name).mkdir(parents=True)
    with pytest.raises(BadInput, match="keys of invitations"):
        render(disk / name)


@pytest.mark.parametrize("name", ["new", "new/deeper"])
def test_an_output_outside_needs_a_writable_mount(render, disk, name):
    [warning] = render(arguments=["--out", disk / name])[1]
    assert f"--mount {disk}:rw" in warning


def test_invitations_in_a_mount_stay_hidden(render, disk):
    (disk / "relay.key").write_text("secret")
    Path("key").symlink_to("../data/relay.key")
    Path("other").symlink_to("key")
    node = render(disk)[0]["node-0"]
    assert [read_in(node, one) for one in (disk / "relay.key", "key", "../data/relay.key")] == [None] * 3


@pytest.mark.parametrize(
    ("mounts", "reason"),
    [
        (["missing"], "there is no missing"),
        (["../data:mnt"], "expected DIR, DIR:/PATH"),
        (["../data:/a:rx"], "expected DIR, DIR:/PATH"),
        ([".."], "/ collides with /experiments"),
        (["."], "/experiments collides with /experiments"),
        (["../data:/runs/data"], "collides with /runs"),
        (["../data:/usr"], "collides with /usr/bin"),
        (["../data:/experiments/data"], "put a symbolic link"),
        (["../data:/mnt", "sites:/mnt"], "collides with the mount of"),
        (["../data:/mnt", "sites:/mnt/sites"], "collides with the mount of"),
    ],
    ids=str,
)
def test_bad_mounts_are_refused(render, mounts, reason):
    with pytest.raises(BadInput, match=reason):
        render(*mounts)


@pytest.mark.parametrize("mount", ["sites", "sites/1.csv", "..:/mnt", "runs"])
def test_no_mount_shows_a_site_what_belongs_to_another(render, mount):
    Path("runs").mkdir()
    with pytest.raises(BadInput, match=r"every site would see the (data of device|checkpoints)"):
        render(mount, text=SITES)


def test_sites_may_share_another_folder(render):
    node = render("../data", text=SITES)[0]["node-1"]
    assert read_in(node, "../data/rows.csv") == "data/rows.csv"
    assert read_in(node, "sites/0.csv") is None


def test_a_setting_may_name_a_file_in_a_mount(render, disk, tmp_path):
    text = 'devices = 4\nmodel.kind = "mlp"\ndata = {kind = "table", file = "../data/rows.csv"}\n'
    with pytest.raises(BadInput, match=f"put it there, or add --mount {disk}$"):
        render(text=text)
    services, _ = render(disk, text=text)
    for name in ("coordinator", "node"):
        assert read_in(services[name], "../data/rows.csv") == read_in(services[name], disk / "rows.csv")
        assert read_in(services[name], "../data/rows.csv") == "data/rows.csv"

    mounts = json.loads(services["coordinator"]["environment"][HOST_MOUNTS])
    (tmp_path / "experiment.toml").write_text('[data]\nfile = "/data/rows.csv"\n')
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(HostPaths, "_knows", lambda *_: True)
        HostPaths("./runs", ".", mounts).store_for_host(tmp_path)
    assert f'file = "{disk}/rows.csv"' in (tmp_path / "experiment.toml").read_text()
