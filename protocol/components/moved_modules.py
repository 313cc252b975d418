"""The former names of modules that have moved.

Stored runs contain them: in the pickles and hashes of objects, and in the imports of copied components.
"""

import sys
from collections.abc import Mapping, Sequence
from functools import partial
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType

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
    "node.learning.data": "node.workloads.data",
    "node.learning.data.kinds.own": "node.workloads.data.kinds.custom",
    "node.learning.data.source": "node.learning.source",
    "node.learning.encoders": "node.workloads.encoders",
    "node.learning.export": "node.workloads.export",
    "node.learning.far_rows": "node.workloads.far_rows",
    "node.learning.images": "node.workloads.images",
    "node.learning.language": "node.workloads.language",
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
    "node.learning.unused_results": "node.workloads.unused_results",
    "protocol.experiment.files.own_options": "protocol.experiment.files.custom_options",
    "protocol.host.own_code": "protocol.components.loader",
    "protocol.host.own_imports": "protocol.components.imports",
    "protocol.host.own_objects": "protocol.components.objects",
    "protocol.topology.own": "protocol.topology.custom",
}
"""First name of a module or package -> its current name. The longest match counts."""
MOVED_FUNCTIONS = {
    "node.learning.model.flat_model.build": "node.workloads.models.build",
    "node.learning.model.model_file.average_": "node.workloads.models.loading",
    "node.learning.model.model_file.load_model_": "node.workloads.models.loading",
}
"""Function that has left a module which still exists -> its current module."""
_FORMER = {current: former for former, current in MOVED.items()}


def current_module(name: str) -> str:
    """Return the current name of a module that a pickle refers to."""
    return _replace_prefix(name, MOVED)


def former_module(name: str) -> str:
    """Return the name that a module had before it moved, so that the hash of an object stays the same."""
    return _replace_prefix(name, _FORMER)


def keep_former_imports(package: str) -> None:
    """Let import statements find the modules that have left a package under their former names."""
    sys.meta_path.insert(0, _FormerNames(package))


def keep_former_functions(module: str) -> None:
    """Let a module still offer the functions that have left it, which it imports only on request."""

    def find(name: str) -> object:
        if current := MOVED_FUNCTIONS.get(f"{module}.{name}"):
            return getattr(import_module(current), name)
        raise AttributeError(f"module {module!r} has no attribute {name!r}")

    vars(sys.modules[module])["__getattr__"] = find


class _FormerNames(MetaPathFinder, Loader):
    """An import hook that resolves a module's former name to the moved module, without loading it twice."""

    def __init__(self, package: str) -> None:
        self._prefix = f"{package}."

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if not fullname.startswith(self._prefix):
            return None
        current = current_module(fullname)
        if current == fullname or not (spec := find_spec(current)):
            return None
        return ModuleSpec(fullname, self, is_package=spec.submodule_search_locations is not None)

    def exec_module(self, module: ModuleType) -> None:
        current = import_module(current_module(module.__name__))
        vars(module)["__getattr__"] = partial(getattr, current)  # another thread may already have this object
        # A package keeps its former name, since its modules may have moved to different places.
        if "__path__" not in vars(module):
            sys.modules[module.__name__] = current


def _replace_prefix(name: str, replacements: Mapping[str, str]) -> str:
    prefix = name
    while prefix:
        if prefix in replacements:
            return replacements[prefix] + name.removeprefix(prefix)
        prefix = prefix.rpartition(".")[0]
    return name
