"""Objects for Kubernetes: valid against its schemas, without secrets, with all files of the experiment."""

import tomllib
from base64 import b64decode

import kubernetes_validate
import pytest
import yaml

from hearsay.deploy.kubernetes import Cluster, render_kubernetes
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from tests.support.rendering import ALIKE, SURVEY, UNLIKE, experiment


def render(settings, cluster=Cluster(), cores=1.0):  # noqa: B008
    """Return the objects by kind and name."""
    documents = list(yaml.safe_load_all(render_kubernetes(settings, SURVEY, cluster, cores=cores)))
    for document in documents:
        kubernetes_validate.validate(document, "1.37", strict=True)
    return {(document["kind"], document["metadata"]["name"]): document for document in documents}


def container(job):
    [found] = job["spec"]["template"]["spec"]["containers"]
    return found


def test_equal_devices_are_indices():
    objects = render(experiment(name="A._b", runtime={"restarts": 2}, **ALIKE), Cluster("ghcr.io/ada/"))
    job = objects["Job", "hearsay-a-b-node"]
    assert (job["spec"]["completions"], job["spec"]["backoffLimitPerIndex"]) == (4, 2)
    node, coordinator = container(job), container(objects["Job", "hearsay-a-b"])
    assert node["resources"]["limits"] == {"cpu": "1.000", "memory": "768Mi"}
    assert node["image"] == "ghcr.io/ada/hearsay-node"
    assert "tcp://coordinator.hearsay-a-b:5555" in node["command"]
    assert "tcp://0.0.0.0:5555" in coordinator["command"]
    assert "data" not in objects["Secret", "hearsay-a-b"]
    assert job["spec"]["template"]["spec"]["shareProcessNamespace"]  # a fault cannot kill the first process


def test_unequal_devices_are_jobs():
    objects = render(experiment(name="x" * 64, **UNLIKE))
    jobs = [container(job) for (kind, name), job in objects.items() if kind == "Job" and "node" in name]
    assert [job["resources"]["limits"]["cpu"] for job in jobs] == ["1.000", "0.500", "0.250", "1.000"]
    assert [job["command"][job["command"].index("--device") + 1] for job in jobs] == list("0123")
    assert max(len(f"{name}-0") for _, name in objects) <= 63  # the host name of a pod


@pytest.mark.parametrize("claim", ["", "sets"])
def test_files_travel(tmp_path, claim):
    """Custom components and the radio's files do always; those of data lie on the volume, if there is one."""
    files = {"own.py": b"def net(): ...\n", "snr.txt": b"0 9\n9 0\n", "t.csv": b"a,b\n\xff,1\n"}
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    (tmp_path / "e.toml").write_text(
        'devices = 2\n[data]\nkind = "table"\nfile = "t.csv"\n[model]\nkind = "own:net"\n'
        '[training]\noptimiser = "own:sgd"\n'
        '[radio]\nsnr = "matrix"\nsnr_file = "snr.txt"\n'
    )
    survey = SURVEY.model_copy(update={"num_samples": (1, 1)})
    text = render_kubernetes(load(tmp_path / "e.toml"), survey, Cluster(data_claim=claim), cores=1.0)
    objects = list(yaml.safe_load_all(text))
    [config] = [one for one in objects if one["kind"] == "ConfigMap"]
    table = tomllib.loads(config["data"]["experiment.toml"])
    assert table["model"]["kind"] == "/experiment/own.py:net"
    assert table["radio"]["snr_file"] == "/experiment/snr.txt"
    assert table["data"]["file"] == ("/data/t.csv" if claim else "/experiment/t.csv")
    found = {name: b64decode(content) for name, content in config["binaryData"].items()}
    assert found == {name: content for name, content in files.items() if not claim or name != "t.csv"}
    for job in (one for one in objects if one["kind"] == "Job"):  # no links, which change
        mounts = {mount["mountPath"]: mount.get("subPath") for mount in container(job)["volumeMounts"]}
        assert mounts.items() >= {f"/experiment/{name}": name for name in (*found, "experiment.toml")}.items()


def test_refused_experiments(tmp_path):
    with pytest.raises(BadInput, match=r"^transport\.kind = gloo: devices on Kubernetes must .* use zmq$"):
        render(experiment(transport={"kind": "gloo"}, **ALIKE))
    with pytest.raises(
        BadInput, match=r"^data\.kind = fashion_mnist: pods do not download it; .* with --data$"
    ):
        render(experiment(data={"kind": "fashion_mnist"}, **ALIKE))
    with pytest.raises(BadInput, match=r"^model\.kind = a:net: an installed module is not copied"):
        render(experiment(model={"kind": "a:net"}, **ALIKE))
    for name, message in (("a b.txt", "needs a unique name"), ("large.txt", "more than 180 kB")):
        file = tmp_path / name
        file.write_bytes(b"0 1\n1 2\n2 3\n" + b"#" * 180_000)
        with pytest.raises(BadInput, match=message):
            render(experiment(graph={"kind": "edges", "file": str(file)}, **ALIKE))


@pytest.mark.parametrize(("claim", "folder"), [("", "/experiment"), ("sets", "/data")])
def test_the_coordinator_sees_a_trace(tmp_path, claim, folder):
    """Most traces are too large for a ConfigMap."""
    (tmp_path / "met.tij").write_text("20 a b\n")
    (tmp_path / "e.toml").write_text('devices = 2\nrounds = 1\n[trace]\ncontacts = "met.tij"\n')
    survey = SURVEY.model_copy(update={"num_samples": (1, 1)})
    text = render_kubernetes(load(tmp_path / "e.toml"), survey, Cluster(data_claim=claim), cores=1.0)
    objects = list(yaml.safe_load_all(text))
    [config] = [one for one in objects if one["kind"] == "ConfigMap"]
    assert tomllib.loads(config["data"]["experiment.toml"])["trace"]["contacts"] == f"{folder}/met.tij"
    for job in (one for one in objects if one["kind"] == "Job"):
        assert {folder, f"{folder}/met.tij"} & {
            mount["mountPath"] for mount in container(job)["volumeMounts"]
        }
