"""docker/compose.yaml defines the same cluster as a rendered file, also when the root's file includes it."""

import re
import shlex

import yaml

from hearsay.deploy.compose import render_compose
from hearsay.deploy.compose_input import ComposeInput
from protocol.experiment.files.toml_file import load
from tests.support import ROOT
from tests.support.rendering import SURVEY


def cluster(text):
    """Parse a file with the defaults of its variables, and with one form for commands and volumes."""
    document = yaml.safe_load(re.sub(r"\$\{\w+:-(.*?)\}", r"\1", text))
    for service in document["services"].values():
        if isinstance(service["command"], str):
            service["command"] = shlex.split(service["command"])
        service["volumes"] = {
            one if isinstance(one, str) else f"{one['source']}:{one['target']}" + ":ro" * one["read_only"]
            for one in service["volumes"]
        }
    return document


def test_shipped_file_equals_a_rendered_one():
    file = ROOT / "experiments/quickstart.toml"
    # With a table, the rendered devices mount the experiment's folder, as the shipped ones always do.
    experiment = load(file, ["data.kind=table", f"data.file={file.with_name('rows.csv')}", "model.kind=mlp"])
    survey = SURVEY.model_copy(update={"num_samples": (100,) * experiment.devices})
    source = ComposeInput(file, out=ROOT / "docker/compose.yaml")
    rendered = cluster(render_compose(experiment, survey, source, cores=1))
    shipped = cluster((ROOT / "docker/compose.yaml").read_text())

    # The shipped file serves any experiment: it counts its replicas, sets no limits, and builds both images.
    coordinator = shipped["services"]["coordinator"]
    coordinator["command"].remove("--as-many-as")
    coordinator["command"].remove("node")
    del coordinator["environment"]["NODES"], coordinator["environment"]["EXPERIMENT"]
    del shipped["services"]["node"]["environment"]["HEARSAY_PLACES"]
    del coordinator["environment"]["HEARSAY_HOST_DATA"]  # rendering has already looked for the data set
    del rendered["services"]["coordinator"]["environment"]["HEARSAY_RENDERED_DEVICES"]
    del rendered["services"]["node"]["deploy"]["resources"]
    del coordinator["build"], shipped["services"]["node"]["build"]

    assert {key: shipped[key] for key in ("services", "networks", "volumes")} == {
        key: value for key, value in rendered.items() if key != "name"
    }


def test_root_file_includes_the_same_folders():
    """Compose resolves the included paths from the root, and the coordinator prints them as they stand."""
    root = yaml.safe_load((ROOT / "docker-compose.yaml").read_text())
    [included] = root["include"]
    assert (included["path"][0], included["project_directory"]) == ("docker/compose.yaml", ".")
    text = (ROOT / included["path"][0]).read_text()
    variables = dict(re.findall(r"^(\w+)=(.*)", (ROOT / included["env_file"]).read_text(), re.MULTILINE))
    from_root = re.sub(r"\$\{(\w+):-.*?\}", lambda found: variables.get(found[1], found[0]), text)

    def folders(text, base):
        paths = re.findall(r"(?<=\s)\.[\w./]*", yaml.safe_dump(cluster(text)).replace("'", " "))
        return {(base / path).resolve() for path in paths}

    common = {ROOT, ROOT / "experiments", ROOT / "docker/data"}
    assert folders(text, ROOT / "docker") == common | {ROOT / "docker/runs"}
    assert folders(from_root, ROOT) == common | {ROOT / "runs"}
    assert root["name"] == cluster(text)["name"]
