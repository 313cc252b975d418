"""A file for each device, in containers, on clusters and with `--parts`."""

import pytest
import yaml

from hearsay.deploy.compose import render_compose
from hearsay.deploy.compose_input import ComposeInput
from hearsay.deploy.kubernetes import Cluster, render_kubernetes
from hearsay.fleet.issuing import update_invitations
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load, with_parts_in
from tests.support.rendering import SURVEY


@pytest.fixture
def file(write):
    return write('devices = 4\nmodel.kind = "mlp"\n[data]\nkind = "table"\nfile = "data/{device}/rows.csv"\n')


def test_container_sees_only_its_own_file(file, tmp_path):
    (tmp_path / "net.py").write_text("import layers\ndef build(): ...\n")
    (tmp_path / "layers.py").touch()
    source = ComposeInput(file, ("model.kind=net:build",), tmp_path / "compose.yaml")
    services = yaml.safe_load(render_compose(load(file, source.overrides), SURVEY, source, cores=1))[
        "services"
    ]

    def seen(name):
        sources = {v.split(":")[0] if isinstance(v, str) else v["source"] for v in services[name]["volumes"]}
        return sources - {"key", "alive"}

    assert "payloads" not in str(services), "a common volume would show those of all devices"
    assert seen("coordinator") == {"./runs", "./experiment.toml", "./net.py", "./layers.py"}
    for device in range(4):
        assert seen(f"node-{device}") == {f"./data/{device}/rows.csv", "./net.py", "./layers.py"}
        assert services[f"node-{device}"]["command"][-4:] == [
            "--device",
            str(device),
            "--parts",
            "/experiments",
        ]
        assert services[f"node-{device}"]["environment"]["HEARSAY_OWNER_OF"] == "/alive/coordinator"


def test_components_of_a_subfolder_are_where_a_site_looks(file, tmp_path):
    (tmp_path / "lab").mkdir()
    (tmp_path / "lab/net.py").write_text("import layers\ndef build(): ...\n")
    (tmp_path / "lab/layers.py").touch()
    source = ComposeInput(file, ("model.kind=lab/net.py:build",), tmp_path / "compose.yaml")
    services = yaml.safe_load(render_compose(load(file, source.overrides), SURVEY, source, cores=1))[
        "services"
    ]
    sources = {one["target"]: one["source"] for one in services["node-0"]["volumes"][2:]}
    assert [sources[f"/experiments/{name}.py"] for name in ("net", "layers")] == [
        "./lab/net.py",
        "./lab/layers.py",
    ]


def test_no_container_sees_an_invitation(write, tmp_path):
    (tmp_path / "rows.py").write_text("def load(device): ...\n")
    file = write('devices = 4\ndata.kind = "rows:load"\n')
    update_invitations(tmp_path / "experiment.invitations", 4, address="alpha:7470")
    update_invitations(tmp_path / "lab", 1, address="alpha:7470")
    source = ComposeInput(file, (), tmp_path / "compose.yaml")
    services = yaml.safe_load(render_compose(load(file), SURVEY, source, cores=1, has_page=False))["services"]
    for service in services.values():
        assert {one["target"]: one.get("source") for one in service["volumes"] if "target" in one} == {
            "/experiments": "./.",
            "/experiments/experiment.invitations": None,
            "/experiments/lab/coordinator.key": "/dev/null",
            "/experiments/lab/device-0.invitation": "/dev/null",
        }
    assert "--no-invitations" in services["coordinator"]["command"].split()


def test_pods_need_a_claim(file):
    with pytest.raises(BadInput, match=r"data\.file = .*not copied.*--data"):
        render_kubernetes(load(file), SURVEY, Cluster("", ""), cores=1)
    assert 'file = "/data/{device}/rows.csv"' in render_kubernetes(
        load(file), SURVEY, Cluster("", "sites"), cores=1
    )


def test_parts_keep_the_folder_that_tells_devices_apart(file, tmp_path):
    parts = tmp_path / "parts"
    (parts / "2").mkdir(parents=True)
    for name in ("2/rows.csv", "rows.csv"):
        (parts / name).touch()
    assert with_parts_in(load(file), parts, 2).data.file == f"{parts}/{{device}}/rows.csv"
    assert with_parts_in(load(file), parts, 1).data.file == load(file).data.file
