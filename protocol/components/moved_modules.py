"""The former names of modules that have moved.

Stored runs contain them: in the pickles and hashes of objects, in the settings that name a component,
and in the imports of copied components. Only the loaders of components translate them.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from pkgutil import resolve_name
from types import ModuleType

MOVED = {
    "coordinator.calibration": "hearsay.planning.calibration",
    "coordinator.cli": "hearsay.cli.app",
    "coordinator.commands": "hearsay.cli",
    "coordinator.commands.fleet.waiting": "hearsay.waiting",
    "coordinator.launch.render": "hearsay.deploy",
    "coordinator.page": "hearsay.dashboard",
    "coordinator.planning": "hearsay.planning",
    "coordinator.sweep": "hearsay.sweeps",
    "coordinator.terminal": "hearsay.terminal",
    "node.aggregation.robust.lies": "node.aggregation.robust.attacks",
    "node.learning.data": "node.workloads.data",
    "node.learning.data.kinds.own": "node.workloads.data.kinds.custom",
    "node.learning.data.source": "node.learning.source",
    "node.learning.encoders": "node.workloads.encoders",
    "node.learning.export": "node.workloads.export",
    "node.learning.far_rows": "node.workloads.far_rows",
    "node.learning.images": "node.workloads.images",
    "node.learning.language": "node.workloads.language",
    "node.learning.model.flat_model.build": "node.workloads.models.build.build",
    "node.learning.model.model_file.average_": "node.workloads.models.loading.average_",
    "node.learning.model.model_file.load_model_": "node.workloads.models.loading.load_model_",
    "node.learning.model.networks": "node.workloads.models.networks",
    "node.learning.model.resnet": "node.workloads.models.resnet",
    "node.learning.model.tabular": "node.workloads.models.tabular",
    "node.learning.model.vit": "node.workloads.models.vit",
    "node.learning.personal_model": "node.workloads.personal_model",
    "node.learning.prediction": "node.workloads.prediction",
    "node.learning.pretrained": "node.workloads.pretrained",
    "node.learning.privacy.state": "node.workloads.privacy_state",
    "node.learning.privacy.trial": "node.workloads.privacy_trial",
    "node.learning.tables": "node.workloads.tables",
    "node.learning.tables.store": "node.host.array_cache",
    "node.learning.tasks": "node.workloads.tasks",
    "node.learning.trained": "node.workloads.trained",
    "node.learning.trial": "node.workloads.trial",
    "protocol.experiment.files.own_options": "protocol.experiment.files.custom_options",
    "protocol.host.own_code": "protocol.components.loader",
    "protocol.host.own_imports": "protocol.components.imports",
    "protocol.host.own_objects": "protocol.components.objects",
    "protocol.topology.own": "protocol.topology.custom",
}
"""First name of a module, package or function -> its current name. The longest match counts."""
_FORMER = {current: former for former, current in MOVED.items()}


def current_name(name: str) -> str:
    """Return the current dotted name of a module, or of something in a module."""
    return _replace_prefix(name, MOVED)


def has_moved(name: str) -> bool:
    """Say whether a dotted name is a former one."""
    return current_name(name) != name


def former_module(name: str) -> str:
    """Return the name that a module had before it moved, so that the hash of an object stays the same."""
    return _replace_prefix(name, _FORMER)


def import_moved(module: str, names: Sequence[str]) -> ModuleType:
    """Return the module for `from module import names`. Its names may have moved to different places."""
    if "*" in names:
        return import_module(current_name(module))
    stand_in = ModuleType(module)
    for name in names:
        with suppress(AttributeError):  # the import statement then reports the missing name
            setattr(stand_in, name, resolve_name(current_name(f"{module}.{name}")))
    return stand_in


def _replace_prefix(name: str, replacements: Mapping[str, str]) -> str:
    prefix = name
    while prefix:
        if prefix in replacements:
            return replacements[prefix] + name.removeprefix(prefix)
        prefix = prefix.rpartition(".")[0]
    return name
