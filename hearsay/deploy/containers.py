"""Devices as containers: how many of a kind, and their shares of CPU and memory."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import TypeAlias

import yaml

from coordinator.launch.resources.footprint import memory_limit_bytes
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.workers import num_workers, worker_size
from protocol.radio.hardware import fleet

Yaml: TypeAlias = "str | int | bool | Sequence[Yaml] | Mapping[str, Yaml]"

LEAST_CORES = 0.01
"""Smallest share of a core that Docker accepts."""
MOST_CORES = 1024
PORT = 5555
"""Port at which the coordinator listens in its container."""
_MAY_BE_TYPED = re.compile(r"[-+._]*\d.*|[-+]?\.(inf|nan)|y|n", re.IGNORECASE)
"""Words such as 1e-3, 09 and y: PyYAML leaves them bare, but other readers take them for no strings."""


@dataclass(frozen=True)
class Group:
    """Equal containers; `device`: the number of the device or worker that one asks for, None for any."""

    name: str
    replicas: int
    cores: float
    memory_bytes: int
    device: int | None = None


class _Dumper(yaml.SafeDumper):
    """Writes equal parts in full, since an alias is hard to read and to edit, and long text line by line."""

    def ignore_aliases(self, _: object) -> bool:
        return True

    def represent_text(self, text: str) -> yaml.Node:
        if re.search("[\ud800-\udfff]", text):
            raise BadInput(f"{text[:200]!r}: is not UTF-8, which a YAML file needs; change or rename it")
        style = "|" if "\n" in text else "'" if _MAY_BE_TYPED.fullmatch(text) else None
        return self.represent_scalar("tag:yaml.org,2002:str", text, style=style)


_Dumper.add_representer(str, _Dumper.represent_text)


def to_yaml(document: Yaml) -> str:
    """Write a YAML document for people to read."""
    return yaml.dump(document, Dumper=_Dumper, sort_keys=False, width=inf)


def parse_cores(text: str, experiment: Experiment) -> float:
    """Parse the number of cores of the fastest device; default: one per torch thread. Raises BadInput."""
    try:
        cores = float(text) if text else float(experiment.runtime.torch_threads)
    except ValueError as error:
        raise BadInput(f"--cores {text}: expected a number") from error
    if not LEAST_CORES <= cores <= MOST_CORES:
        raise BadInput(f"--cores {text}: must be >= {LEAST_CORES} and <= {MOST_CORES}")
    return cores


def device_groups(
    experiment: Experiment, container_bytes: Sequence[int], *, cores: float
) -> tuple[Group, ...]:
    """Return groups of equal containers; cores: of the fastest device, others in proportion to `cpu_hz`."""
    shares_hz, number = [hardware.cpu_hz for hardware in fleet(experiment)], num_workers(experiment)
    if worker_size(experiment) > 1:  # its devices share the cores
        shares_hz = [1.0] * number
    fastest_hz = max(shares_hz)
    if len(set(shares_hz)) == 1 and not experiment.has_site_data:  # any container can be any device
        return (Group("node", number, cores, memory_limit_bytes(max(container_bytes))),)
    of_each = [cores * hz / fastest_hz for hz in shares_hz]
    slowest = min(range(number), key=of_each.__getitem__)
    if of_each[slowest] < LEAST_CORES:
        raise BadInput(
            f"device.cpu_hz: device {slowest} would have {of_each[slowest]:.2g} of a core, but Docker needs "
            f"at least {LEAST_CORES}; use --cores {LEAST_CORES / of_each[slowest] * cores:.2g} or more"
        )
    digits = len(str(number - 1))
    return tuple(
        Group(f"node-{device:0{digits}}", 1, share, memory_limit_bytes(container_bytes[device]), device)
        for device, share in enumerate(of_each)
    )


def refuse_in_containers(experiment: Experiment) -> None:
    """Raise BadInput for an experiment that these images cannot run."""
    if experiment.transport.kind == "memory":
        raise BadInput("transport.kind = memory: runs all devices in one process; containers need zmq")
    if experiment.transport.kind == "nccl":
        raise BadInput(
            "transport.kind = nccl: these containers exchange through host memory; use zmq or gloo"
        )
    if experiment.radio.packet_errors == "sionna":
        raise BadInput(
            f"radio.packet_errors = {experiment.radio.packet_errors}: the coordinator's image has no torch "
            f"to simulate them; use formula, or hearsay run --listen on a host with torch"
        )
