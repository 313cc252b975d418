"""The images of docker/Dockerfile that an experiment needs, and how they are built."""

from collections.abc import Iterator

from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment
from protocol.host.notes import note

COORDINATOR = "hearsay-coordinator"


def wants_gpus(experiment: Experiment) -> bool:
    """Say whether the containers of devices must get a GPU; with `auto`, they get none."""
    return experiment.resources.gpus == "all"


def node_image(experiment: Experiment) -> str:
    """Return the name of the image of devices; the one with CUDA is that of docker/compose.gpu.yaml."""
    return "hearsay-node-cuda" if wants_gpus(experiment) else "hearsay-node"


def announce_builds(experiment: Experiment) -> str:
    """Warn of each image that the default build does not provide; return the same lines as YAML comments."""
    lines = list(_special_builds(experiment))
    for line in lines:
        note(f"warning: {line}")
    return "".join(f"# {line}\n" for line in lines)


def _special_builds(experiment: Experiment) -> Iterator[str]:
    node = {}
    if experiment.model.is_pretrained:
        node["model.kind = pretrained"] = "EXTRAS=pretrained"
    if wants_gpus(experiment):
        node["resources.gpus = all"] = "TORCH_INDEX=URL_OF_CUDA_WHEELS"
    if node:
        yield _build(" and ".join(node), "node", node_image(experiment), list(node.values()))
    if sinks := [
        name for name in experiment.log.sinks if not is_custom(name)
    ]:  # each is named like its extra
        yield _build(
            f"log.sinks = {', '.join(sinks)}", "coordinator", COORDINATOR, [f"EXTRAS={','.join(sinks)}"]
        )


def _build(settings: str, target: str, image: str, arguments: list[str]) -> str:
    options = " ".join(f"--build-arg {one}" for one in arguments)
    return (
        f"the default images cannot run {settings}; in the source tree, build one that can: docker build -f "
        f"docker/Dockerfile --target {target} {options} -t {image} ."
    )
