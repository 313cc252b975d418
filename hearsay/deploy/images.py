"""The images of docker/Dockerfile that an experiment needs, and how they are built."""

import re
from collections.abc import Iterator

from coordinator.launch.scripts.user_script import UserScript
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment
from protocol.host.notes import note

COORDINATOR = "hearsay-coordinator"
_IMAGE_NAME = re.compile(
    r"(\w[\w.-]*(:\d+)?/)?[a-z0-9][a-z0-9._/-]*(?<=[a-z0-9])(:\w[\w.-]*)?(@sha256:[0-9a-f]{64})?", re.ASCII
)
_IMPORTS_PRETRAINED = re.compile(rb"^\s*(import|from) (transformers|peft)\b", re.MULTILINE)


def parse_base_image(name: str | None) -> str:
    """Return the value of `--base-image`, empty without one; raises BadInput."""
    if name is not None and not _IMAGE_NAME.fullmatch(name):
        raise BadInput(
            f"--base-image {name}: expected the name of an image, such as my-base:1; for a Dockerfile, first "
            "run docker build --tag my-base:1 DIR"
        )
    return name or ""


def node_image(experiment: Experiment) -> str:
    """Return the name of the image of devices; the one with CUDA is that of docker/compose.gpu.yaml."""
    return "hearsay-node-cuda" if experiment.resources.requests_gpus else "hearsay-node"


def setting_extras(experiment: Experiment) -> set[str]:
    """Return the extras of Hearsay that the settings need."""
    return {*_sinks(experiment), *(["pretrained"] if experiment.pretrained_network else [])}


def script_extras(script: UserScript) -> set[str]:
    """Return the extras of Hearsay that have packages which a script imports."""
    files = (file for _, file in script.sources() if file.suffix == ".py")
    return {"pretrained" for file in files if _IMPORTS_PRETRAINED.search(file.read_bytes())}


def announce_builds(experiment: Experiment) -> str:
    """Warn of each image that the default build does not provide; return the same lines as YAML comments."""
    lines = list(_special_builds(experiment))
    for line in lines:
        note(f"warning: {line}")
    return "".join(f"# {line}\n" for line in lines)


def _special_builds(experiment: Experiment) -> Iterator[str]:
    node = {}
    if experiment.pretrained_network:
        node["a pretrained model"] = "EXTRAS=pretrained"
    if experiment.resources.requests_gpus:
        node["devices on GPUs"] = "TORCH_INDEX=URL_OF_CUDA_WHEELS"
    if node:
        yield _build(" and ".join(node), "node", node_image(experiment), list(node.values()))
    if sinks := _sinks(experiment):
        yield _build(
            f"log.sinks = {', '.join(sinks)}", "coordinator", COORDINATOR, [f"EXTRAS={','.join(sinks)}"]
        )


def _sinks(experiment: Experiment) -> list[str]:
    """Return the built-in sinks, each of which is named like its extra."""
    return [name for name in experiment.log.sinks if not is_custom(name)]


def _build(settings: str, target: str, image: str, arguments: list[str]) -> str:
    options = " ".join(f"--build-arg {one}" for one in arguments)
    return (
        f"the default images cannot run {settings}; in the source tree, build one that can: docker build -f "
        f"docker/Dockerfile --target {target} {options} -t {image} ."
    )
