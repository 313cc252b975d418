"""Facts about a machine: numbers and versions, without a verdict."""

from dataclasses import dataclass, field
from pathlib import Path

from coordinator.launch.resources.gpus import Seen
from protocol.wire.node_calls import Survey


@dataclass(frozen=True)
class Folder:
    """A folder to write to; `there` is the folder itself, or the nearest one above it that exists."""

    path: Path
    there: Path
    free_bytes: int
    writable: bool
    taken: bool = False
    """Whether it exists and is not empty."""


@dataclass(frozen=True)
class Machine:
    """The resources that this process may use, within the limits of its container."""

    memory_bytes: int
    """Memory that is still available."""
    cores: float
    threads: int | None
    """Threads that may still be started; None: no limit."""
    descriptors: int
    """Files that a process may open."""
    shm_bytes: int
    """Size of /dev/shm; 0: it does not exist."""
    loopback: bool
    """Whether a process can listen on the loopback address."""
    busy_ports: tuple[int, ...]
    """Default ports of launchers that are in use."""
    shares_memory: bool = True
    """Whether devices can read each other's payloads in place."""
    has_tcp_statistics: bool = True
    """Whether the system tells the bytes and round trips of a connection."""


@dataclass(frozen=True)
class Package:
    """A package that pyproject.toml requires; found is empty if it is not installed."""

    name: str
    wanted: str
    found: str
    extra: str = ""
    suits: bool = True


@dataclass(frozen=True)
class Software:
    """What is installed for this interpreter."""

    packages: tuple[Package, ...]
    torchrun: str
    """Path of torchrun; empty: not found."""


@dataclass(frozen=True)
class Docker:
    """What the docker command reported; versions are empty if it gave none."""

    cli: bool = False
    engine: str = ""
    engine_fault: str = ""
    compose: str = ""
    compose_fault: str = ""
    memory_bytes: int = 0


@dataclass(frozen=True)
class ClusterNode:
    """What a node of a cluster has for jobs."""

    partition: str
    """Slurm's partition that it belongs to; with several, there is a node for each."""
    cores: float
    memory_bytes: int
    kubelet: str = ""
    """Version of Kubernetes on it."""


@dataclass(frozen=True)
class Cluster:
    """What the command of a cluster reported."""

    nodes: tuple[ClusterNode, ...] = ()
    fault: str = ""


@dataclass(frozen=True)
class Facts:
    """All facts; survey is None if no device process could be started, and survey_fault gives the reason."""

    machine: Machine
    software: Software
    run_folder: Folder
    data_folder: Folder | None = None
    docker: Docker = field(default_factory=Docker)
    cluster: Cluster = field(default_factory=Cluster)
    graphics: Seen = field(default_factory=Seen)
    survey: Survey | None = None
    survey_fault: str = ""
    trial_fault: str | None = None
    """Why a run of two devices failed; empty: it succeeded; None: there was none."""
