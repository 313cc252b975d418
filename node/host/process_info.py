"""The process of a device: its host's address, and its rank if torchrun started it."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from node.host.addresses import own_address
from protocol.errors import BadInput
from protocol.experiment.site_policy.policy import SitePolicy
from protocol.host.network.addresses import is_local

_VARIABLES = ("RANK", "WORLD_SIZE", "MASTER_ADDR", "MASTER_PORT")


@dataclass(frozen=True)
class TorchrunEnv:
    """Environment variables that torchrun, or a compatible launcher, sets for each process."""

    rank: int
    """Number of the process among all of them: that of its device, or of its worker."""
    world_size: int
    """Number of processes."""
    local_rank: int
    """Number of the process among those on its host."""


@dataclass(frozen=True)
class ProcessInfo:
    """Address and launcher of one process."""

    host: str
    """This host's own address on the route to the others."""
    torchrun: TorchrunEnv | None = None
    """None if torchrun did not start the process."""
    advertised: str = ""
    """Name or address of this host that the user sets for its neighbours (--advertise); empty: `host`."""
    parts: Path | None = None
    """Folder with the files of custom components; None: the run folder."""
    port: int = 0
    """Port for frames (--port); streams use the next one. 0: the system chooses both."""
    folder: Path | None = None
    """Site folder (--folder); None: the default."""
    has_read_experiment: bool = False
    """Whether this process read the experiment from its own file, so no message named custom components."""
    worker: range | None = None
    """The devices that take turns in this process; None if it has a single one."""
    policy: SitePolicy | None = None
    """The terms of a site (--site-policy)."""

    @property
    def is_site(self) -> bool:
        """Whether a user has started this single device with an invitation or --folder."""
        return self.folder is not None and not (self.has_read_experiment or self.worker)

    @property
    def listens_at(self) -> str:
        """Address to listen on: all interfaces if a host is advertised, which may not be a local address."""
        if not self.advertised:
            return self.host
        return "::" if ":" in self.host + self.advertised else "0.0.0.0"  # noqa: S104

    @property
    def advertised_host(self) -> str:
        """Name or address at which neighbours reach this host."""
        return self.advertised or self.host

    def on_route_to(self, host: str) -> "ProcessInfo":
        """Return a copy with the address that another host can reach; raises BadInput if there is none."""
        own = self.advertised or own_address(host)
        if is_local(own):
            raise BadInput(
                f"the device on {host} cannot reach this host at {own}; set an address that it can "
                f"reach with --advertise HOST"
            )
        return replace(self, host=own)


SHARED_PROCESS = ProcessInfo("")
"""For a process with all devices of a run: they need no address."""


def torchrun(environment: Mapping[str, str]) -> TorchrunEnv | None:
    """Return torchrun's settings; None unless all variables that `env://` needs are set. Raises BadInput."""
    if not all(environment.get(name) for name in _VARIABLES):
        return None
    rank, world_size = environment["RANK"], environment["WORLD_SIZE"]
    local_rank = environment.get("LOCAL_RANK", rank)
    if not (rank.isdecimal() and world_size.isdecimal() and local_rank.isdecimal()):
        raise BadInput(
            f"RANK = {rank}, LOCAL_RANK = {local_rank}, WORLD_SIZE = {world_size}: expected whole "
            f"numbers, as torchrun sets them; unset them to start a device by hand"
        )
    return TorchrunEnv(int(rank), int(world_size), int(local_rank))
