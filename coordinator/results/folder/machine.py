"""Describes the machine and the software versions of a measurement."""

import platform
from importlib.metadata import version

from coordinator.results.folder.run_folder import git_revision
from protocol.host import system
from protocol.wording import count


def describe_machine() -> str:
    """Return processor, number of cores and operating system."""
    num_cores = system.num_cores()
    cores = count(num_cores, "core")
    return f"{system.processor_name()}, {cores}; {platform.system()} {platform.release()}"


def describe_versions() -> str:
    """Return the software versions that results may depend on."""
    packages = ", ".join(f"{name} {version(name)}" for name in ("torch", "numpy"))
    return (
        f"hearsay {version('hearsay')}, git {git_revision()}; Python {platform.python_version()}, {packages}"
    )
