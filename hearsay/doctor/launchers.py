"""What can start the devices of a run. `hearsay --help` imports this module, so it imports nothing heavy."""

from typing import Literal, TypeAlias

Launcher: TypeAlias = Literal["local", "compose", "torchrun", "slurm", "ray", "kubernetes"]
ON_THIS_MACHINE: tuple[Launcher, ...] = ("local", "compose", "torchrun")
"""Launchers that start devices on this machine."""
HERE: tuple[Launcher, ...] = ("local", "torchrun")
"""Launchers whose devices share this machine as it is."""
INSTALLED: tuple[Launcher, ...] = (*HERE, "slurm", "ray")
"""Launchers whose devices use the software that is installed here, or the same on other hosts."""
NAMES: dict[Launcher, str] = {
    "local": "local processes (hearsay run)",
    "compose": "docker compose",
    "torchrun": "torchrun",
    "slurm": "Slurm",
    "ray": "Ray",
    "kubernetes": "Kubernetes",
}
