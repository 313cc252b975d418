"""Checks of Docker: command, engine, compose plugin, memory for a container for each device."""

from coordinator.launch.resources.footprint import COORDINATOR_BYTES, Footprint
from hearsay.doctor.facts import Docker
from hearsay.doctor.finding import UNKNOWN, Finding, green, red, release, size, yellow

MIN_ENGINE_VERSION = 23
"""Oldest engine that builds with BuildKit by default, which docker/Dockerfile needs."""
MIN_COMPOSE_VERSION = (2, 17)
"""Oldest compose plugin with `additional_contexts`, which docker/compose.yaml uses."""


def docker(facts: Docker) -> Finding:
    """Check that the Docker engine responds, and is new enough."""
    if not facts.cli:
        found, remedy = "no docker command", "install Docker Engine: https://docs.docker.com/engine/install/"
    elif not facts.engine:
        found = f"the engine does not respond: {facts.engine_fault}"
        remedy = "start it (systemctl start docker), or join the group docker"
    elif 0 < release(facts.engine)[0] < MIN_ENGINE_VERSION:  # a build from source has no number
        found = f"engine {facts.engine} is too old"
        remedy = f"install Engine {MIN_ENGINE_VERSION} or newer: https://docs.docker.com/engine/install/"
    else:
        return green("docker", f"engine {facts.engine}")
    return red("docker", found, remedy, ("compose",))


def compose(facts: Docker) -> Finding:
    """Compare the version of the compose plugin with the one that docker/compose.yaml needs."""
    wanted = ".".join(map(str, MIN_COMPOSE_VERSION))
    remedy = f"install the compose plugin, {wanted} or newer: https://docs.docker.com/compose/install/"
    if not facts.compose:
        found = f"no compose plugin: {facts.compose_fault}" if facts.cli else "no docker command"
    elif release(facts.compose) < MIN_COMPOSE_VERSION:
        found = f"{facts.compose} is too old"
    else:
        found = f"{facts.compose}, {wanted} or newer needed"
        return green("compose", found)
    return red("compose", found, remedy, ("compose",))


def containers(facts: Docker, run: Footprint) -> Finding | None:
    """Compare the memory of all containers with that of the engine; None without an engine.

    Containers cannot share the memory of torch as forked devices do.
    """
    if not facts.engine or not facts.memory_bytes:
        return None
    if run.device_bytes is None:
        return yellow("containers", UNKNOWN)
    need = COORDINATOR_BYTES + sum(run.container_bytes)
    fits = max(0, int((facts.memory_bytes - COORDINATOR_BYTES) / (sum(run.container_bytes) / run.devices)))
    found = (
        f"{run.devices} need about {size(need)}, the engine has {size(facts.memory_bytes)}, enough for {fits}"
    )
    if need > facts.memory_bytes:
        remedy = f"use at most {fits} devices, or use several machines"
        return red("containers", found, remedy, ("compose",), fits)
    return green("containers", found, fits)
