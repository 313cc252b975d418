"""Describes the machine at the start of a measurement."""

import os
from importlib.metadata import version

from coordinator.results.folder.machine import describe_machine, describe_versions
from hearsay.cli.bench.record import Environment
from protocol.host.system import num_cores, total_memory_bytes


def describe_environment(torch_threads: int) -> Environment:
    """Return the processor, memory, versions and load of this machine."""
    return Environment(
        machine=describe_machine(),
        versions=f"{describe_versions()}, pyzmq {version('pyzmq')}",
        num_cores=num_cores(),
        memory_bytes=total_memory_bytes(),
        torch_threads=torch_threads,
        load_before=os.getloadavg()[0],
    )
