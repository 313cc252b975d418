"""Installs host CUDA when a process imports torch. Python runs this file at its start."""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType


class TorchLoader(SourceFileLoader):
    """Loads torch with the device type `cuda`."""

    def exec_module(self, module: ModuleType) -> None:
        # The library comes first, because torch looks for CUDA's hooks only once, during its import.
        import_module("tests.tools.host_cuda.library")
        super().exec_module(module)
        import_module("tests.tools.host_cuda.bindings").install()
        import_module("tests.tools.host_cuda.operators").install()


class TorchFinder:
    """Gives torch that loader. Processes that never import torch stay without it."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name) if name == "torch" else None
        if spec is not None:
            spec.loader = TorchLoader(name, spec.origin)
        return spec


sys.meta_path.insert(0, TorchFinder())
