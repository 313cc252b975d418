"""The state of a device's custom components that have no `state_dict`."""
# See docs/decisions/failures.md#checkpoints

from collections.abc import Callable, Iterable

import torch
from torch import nn

from node.host.checkpoint import State
from node.learning.global_state.attributes import Attributes, Unstorable, has_state_dict
from node.learning.model.flat_model import FlatModel
from node.learning.model.roles import named_tensors
from protocol.components.loader import load, short
from protocol.errors import QuotingInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts
from protocol.host.notes import say, warn
from protocol.wire.codecs.number_format import custom_format

MODEL = "model.kind"
_FACTORIES = (MODEL, "task.kind", "training.optimiser", "aggregation.method", "aggregation.correction")
"""The settings whose function creates the object that is tracked; for others, it is the function itself."""
_OF_EVERY_MODULE = vars(nn.Module()).keys() - {"_modules"}
_OF_OPACUS = ("activations", "max_batch_len")
_OF_EVERY_OPTIMISER = ("state", "param_groups", "defaults")


class ComponentState:
    """Saves and restores the changed attributes of a device's user-defined components for checkpoints."""

    def __init__(self, experiment: Experiment, model: FlatModel) -> None:
        self._names = device_parts(experiment)
        self._model = model
        self._of_layers = _OF_EVERY_MODULE.union(_OF_OPACUS if experiment.privacy.is_on else ())
        self._first_hooks = self._hooks()
        self._tracked: dict[str, Attributes] = {}
        self.samples: Callable[[], Iterable[torch.Tensor]] = tuple
        """Returns the device's data, which a component may keep, but which no checkpoint gets."""
        for key, name in self._names.items():
            if key == "codec.kind":
                self.track(key, custom_format(name, experiment.codec.options))
            elif key not in _FACTORIES and not key.startswith("data."):
                self.track(key, load(key, name))

    def track(self, key: str, component: object) -> None:
        """Start tracking changes to the attributes of the component that the setting `key` selects.

        Built-in components are skipped. So are those with their own `state_dict`, except for the model.
        """
        if key not in self._names or (key != MODEL and has_state_dict(component)):
            return
        layers = set(map(id, self._model.module.modules()))

        def is_stored_apart(owner: object, name: str) -> bool:
            if id(owner) in layers:
                return key != MODEL or name in self._of_layers
            return key == "training.optimiser" and owner is component and name in _OF_EVERY_OPTIMISER

        self._tracked[key] = Attributes(component, is_stored_apart)

    def state_dict(self) -> State:
        """Return the changed attributes of each component, keyed by the component's setting.

        If an attribute cannot be stored, the component's entry is a string that names the attribute.
        """
        state: State = {}
        for key, attributes in self._tracked.items():
            lacks_hooks = key in (MODEL, "task.kind") and not self._hooks() <= self._first_hooks
            try:
                if changes := attributes.changes(self._outside(), lacks_hooks=lacks_hooks):
                    state[key] = changes
            except Unstorable as error:
                state[key] = str(error)
        return state

    def refusal(self, state: State) -> str:
        """Return the reason why a run cannot resume exactly from `state`, or "" if it can.

        Unstorable attributes of the model are tolerated, since they may just be results of its last call.
        """
        for key, saved in state.items():
            if isinstance(saved, str) and key != MODEL:
                return (
                    f"{self._describe_loss(key, saved)}, so a resumed run would differ; in a new run, change "
                    "it in place, keep tensors and plain values, or define state_dict and load_state_dict"
                )
        return ""

    def load_state_dict(self, state: State, *, is_exact: bool = True) -> None:
        """Restore the components' attributes from a checkpoint. Raises BadInput if that is impossible.

        If `is_exact` is False, an attribute that could not be stored only causes a warning.
        """
        if is_exact and (refusal := self.refusal(state)):
            raise QuotingInput(refusal, "an attribute of a custom component cannot be stored")
        for key in sorted(state.keys() & self._tracked.keys()):
            if isinstance(state[key], str):
                say(f"warning: {self._describe_loss(key, state[key])}")  # a path may have keys from the data
                warn(f"{key}: its attributes are reset, since one cannot be stored; see the device's output")
                continue
            try:
                self._tracked[key].restore(state[key], self._outside())
            except KeyError as error:
                raise QuotingInput(
                    f"{key} = {short(self._names[key])}: lacks {error.args[0]}, which it had at the "
                    "checkpoint; undo the change to its code, or start a new run",
                    f"{key}: has other attributes than at the checkpoint",
                ) from error

    def _describe_loss(self, key: str, attribute: str) -> str:
        return f"{key} = {short(self._names[key])}: {attribute} has changed, and no checkpoint can store it"

    def _hooks(self) -> set[int]:
        layers = self._model.module.modules()
        return {key for one in layers for key in (*one._forward_hooks, *one._forward_pre_hooks)}

    def _outside(self) -> dict[str, object]:
        model = self._model
        parts = dict(model.module.named_modules()) | named_tensors(model.module)
        samples = {f"samples {number}": one for number, one in enumerate(self.samples())}
        return {f"model.{name}": one for name, one in parts.items()} | samples | {"x": model.x}
