"""The share of a host's cores and GPUs that one of several simultaneous runs gets."""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from coordinator.launch.resources.gpus import Gpu
from protocol.host import cgroup
from protocol.host.system import num_cores


def usable_cores() -> float:
    """Return the number of cores of this process, within the limit of its container."""
    return min(num_cores(), cgroup.cores(Path("/")) or float("inf"))


@dataclass(frozen=True)
class HostShare:
    """One of `num_runs` equal shares of a host; no two runs have the same index at a time."""

    index: int = 0
    num_runs: int = 1

    def cores(self) -> float:
        """Return its number of cores, which may be a fraction."""
        granted = os.environ.get("SLURM_CPUS_PER_TASK", "")  # not every cluster binds tasks to their cores
        return min(usable_cores(), int(granted) if granted.isdecimal() else float("inf")) / self.num_runs

    def gpus(self, gpus: Sequence[Gpu]) -> Sequence[Gpu]:
        """Return its GPUs. Shares have no GPU in common unless there are more runs than GPUs."""
        return gpus[self.index % len(gpus) :: self.num_runs] if gpus else ()


WHOLE_HOST = HostShare()
