"""Stops a script whose optimiser trains parameters of the joined model that are neither averaged nor local.

Each device would learn its own values for them, and the averaged layers would fit none of these.
"""

import glob
import json
from threading import get_ident

import torch
from torch.optim import Optimizer

from node.learning.model.roles import named_tensors
from node.script.checks.probe import name_tensors
from node.script.checks.unshared import is_declared_local
from node.script.local_shards import local_shard, whole_of
from node.script.model import ADDED, ScriptModel
from node.script.step_hooks import AFTER_STEP, uncompiled
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Model


class UnaveragedTraining:
    """Watches the steps of all optimisers for layers that were unfrozen or added after `join`."""

    def __init__(self, model: ScriptModel, settings: Model) -> None:
        self._model = model
        self._settings = settings
        tensors = named_tensors(model.local_module)
        learned = (whole_of(tensors[name]) for name in model.roles.shared + model.roles.local)
        self._learned = {id(one): one for one in learned}
        self._frozen = {name: tensors[name] for name in model.roles.frozen}
        self._found: dict[str, torch.Tensor] = {}
        self._thread = get_ident()
        # An optimiser with a closure has its gradients only after the step.
        self._hook = AFTER_STEP.add(uncompiled(self._after_step))

    def remove(self) -> None:
        """Stop watching."""
        self._hook.remove()

    def refuse(self) -> None:
        """Raise BadInput if a step has trained such parameters, with the setting that the run needs."""
        if not self._found:
            return
        settings = self._settings
        existed = {
            one for name in (*self._model.roles.shared, *self._frozen) for one in (name, *_parents(name))
        }
        patterns = [("" if one in existed else ADDED) + glob.escape(one) for one in self._layers()]
        local = f"model.local = {json.dumps([*settings.local, *patterns], ensure_ascii=False)}"
        if all(self._frozen.get(name) is p for name, p in self._found.items()):
            shared = f"model.shared = {json.dumps([*settings.shared, *patterns], ensure_ascii=False)}"
            cause, remedy = (
                "unfrozen",
                f"start a new run with {shared}, and add any layer that is unfrozen later",
            )
        else:
            cause, remedy = "added or replaced", "create all layers before hearsay.join"
        raise BadInput(
            f"{name_tensors(list(self._found))}: {cause} after hearsay.join, so they are trained but not "
            f"averaged; {remedy}. To keep them on each device instead, set {local}"
        )

    def _after_step(self, optimiser: Optimizer, *_: object) -> None:
        trained = {
            id(local_shard(p))
            for group in optimiser.param_groups
            for p in group["params"]
            if id(p) not in self._learned and p.requires_grad and p.grad is not None
        }
        if not trained or get_ident() != self._thread:
            return
        for name, p in self._model.local_module.named_parameters():
            if id(p) not in trained or self._model.averages(p):
                continue
            if not is_declared_local(name, self._model.roles, self._settings):
                self._found[name] = p

    def _layers(self) -> list[str]:
        """Return the largest layers that consist of the found parameters and of running statistics."""
        module, roles = self._model.local_module, self._model.roles
        found = set(map(id, self._found.values()))
        statistics = {*roles.statistics, *roles.local}

        def is_covered(prefix: str) -> bool:
            layer = module.get_submodule(prefix)
            has_constants = any(name not in statistics for name, _ in layer.named_buffers(prefix))
            return found.issuperset(map(id, layer.parameters())) and not has_constants

        return list(dict.fromkeys(next(filter(is_covered, _parents(name)), name) for name in self._found))


def _parents(name: str) -> list[str]:
    """Return the names of the layers above a tensor, from the outermost one."""
    return [name.rsplit(".", depth)[0] for depth in range(name.count("."), 0, -1)]
