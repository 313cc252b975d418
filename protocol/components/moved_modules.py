"""The former names of modules that have moved, which the pickles and hashes of stored objects contain."""

from collections.abc import Mapping

MOVED = {
    "coordinator.calibration": "hearsay.planning.calibration",
    "coordinator.cli": "hearsay.cli.app",
    "coordinator.commands": "hearsay.cli",
    "coordinator.commands.bench.own_file": "hearsay.cli.bench.custom_file",
    "coordinator.commands.fleet.waiting": "hearsay.waiting",
    "coordinator.launch.render": "hearsay.deploy",
    "coordinator.page": "hearsay.dashboard",
    "coordinator.planning": "hearsay.planning",
    "coordinator.sweep": "hearsay.sweeps",
    "coordinator.terminal": "hearsay.terminal",
    "node.aggregation.robust.lies": "node.aggregation.robust.attacks",
    "node.learning.data.kinds.own": "node.learning.data.kinds.custom",
    "protocol.experiment.files.own_options": "protocol.experiment.files.custom_options",
    "protocol.host.own_code": "protocol.components.loader",
    "protocol.host.own_imports": "protocol.components.imports",
    "protocol.host.own_objects": "protocol.components.objects",
    "protocol.topology.own": "protocol.topology.custom",
}
"""Module or package in release 0.5 -> its current name. The longest match counts."""
_FORMER = {current: former for former, current in MOVED.items()}


def current_module(name: str) -> str:
    """Return the current name of a module that a pickle refers to."""
    return _replace_prefix(name, MOVED)


def former_module(name: str) -> str:
    """Return the name that a module had before it moved, so that the hash of an object stays the same."""
    return _replace_prefix(name, _FORMER)


def _replace_prefix(name: str, replacements: Mapping[str, str]) -> str:
    prefix = name
    while prefix:
        if prefix in replacements:
            return replacements[prefix] + name.removeprefix(prefix)
        prefix = prefix.rpartition(".")[0]
    return name
