"""The objects that a script passes to `peer.epochs`, as plain values and back."""

from collections.abc import Sequence
from typing import Any

import numpy as np
import torch

from node.host.checkpoint import State, forms_of
from node.learning.global_state.generators import GENERATORS, set_generator_state, state_of
from node.script.model import as_module
from protocol.errors import BadInput, RunError


def is_stateful(one: object) -> bool:
    """Return whether an object saves and loads its state as torch's do."""
    return hasattr(one, "state_dict") and hasattr(one, "load_state_dict")


class Objects:
    """Restores objects in place, also those that dicts and lists among them contain when the loop begins.

    The script may have variables of its own for those. Entries that it adds or replaces later are values.
    """

    def __init__(self, given: Sequence[object], joined: torch.nn.Module) -> None:
        """Leave out the joined model, whose copy would replace the one that a rejoining device gets."""
        self._layers = set(joined.modules())
        self._addresses = {one.data_ptr() for one in (*joined.parameters(), *joined.buffers())}
        self.given = [one for one in {id(one): one for one in given}.values() if not self._is_joined(one)]
        self._by_path: dict[str, Any] = {}
        self._paths: dict[int, str] = {}
        for number, one in enumerate(self.given):
            self._add(one, f"object {number}")
        self.all = list(self._by_path.values())

    def _add(self, one: object, path: str) -> None:
        can_change = isinstance(one, (dict, list, torch.Tensor, np.ndarray, *GENERATORS)) or is_stateful(one)
        if not can_change or id(one) in self._paths:
            return
        self._paths[id(one)] = path
        self._by_path[path] = one
        if isinstance(one, dict | list):
            entries = one.items() if isinstance(one, dict) else enumerate(one)
            for key, entry in entries:
                self._add(entry, f"{path}[{key!r}]")

    def _is_joined(self, one: object) -> bool:
        if isinstance(one, torch.Tensor):
            return one.data_ptr() in self._addresses
        return isinstance(one, torch.nn.Module) and as_module(one) in self._layers

    def read(self) -> State:
        """Return their states, without copying tensors; raises BadInput."""
        states = []
        for one in self.given:
            try:
                states.append(self._state_of(one))
                forms_of({"": states[-1]})
            except (RunError, RuntimeError, TypeError) as error:
                raise BadInput(
                    f"peer.epochs: cannot store the {type(one).__name__} ({str(error).partition(';')[0]}); "
                    "keep only tensors, arrays and plain values in it, such as a copy of a state_dict()"
                ) from error
        return {"types": self._types, "objects": states}

    @property
    def _types(self) -> list[str]:
        return [type(one).__name__ for one in self.given]

    def restore(self, state: State) -> None:
        """Continue from such a state; raises BadInput."""
        if self._types != state["types"]:
            raise BadInput(
                f"peer.epochs: the run has stored {', '.join(state['types']) or 'no objects'}, and the "
                f"script has {', '.join(self._types) or 'none'}; pass the same optimisers and objects"
            )
        for one, saved in zip(self.given, state["objects"], strict=True):
            try:
                self._restore(one, saved)
            except (ValueError, LookupError, RuntimeError, TypeError) as error:
                raise BadInput(
                    f"peer.epochs: the {type(one).__name__} cannot load its stored state "
                    f"({' '.join(str(error).split())[:200]}); create it as in the first start"
                ) from error

    def _state_of(self, one: Any) -> object:  # noqa: ANN401
        match one:
            case _ if self._is_joined(one):
                return None
            case _ if isinstance(one, GENERATORS):
                return state_of(one)
            case torch.Tensor() | np.ndarray():
                return one
            case dict():
                return {key: self._entry_of(value) for key, value in one.items()}
            case list():
                return [self._entry_of(value) for value in one]
            case _ if is_stateful(one):
                return one.state_dict()
        advice = "pass objects with state_dict and load_state_dict, generators, or a dict of values"
        if isinstance(one, torch.utils.data.DataLoader):
            advice = "leave it out, and pass only its generator, if it has one"
        raise BadInput(f"peer.epochs: cannot restore an object of type {type(one).__name__}; {advice}")

    def _entry_of(self, value: object) -> list[object]:
        path = self._paths.get(id(value))
        return [path, value if path is None else self._state_of(value)]

    def _value_of(self, path: str | None, saved: object) -> object:
        if path is None:
            return saved
        self._restore(self._by_path[path], saved)
        return self._by_path[path]

    def _restore(self, one: Any, saved: Any) -> None:  # noqa: ANN401
        match one:
            case _ if self._is_joined(one):
                pass
            case _ if isinstance(one, GENERATORS):
                set_generator_state(one, saved)
            case torch.Tensor():
                one.detach().copy_(saved)
            case np.ndarray():
                one[...] = saved
            case dict():
                one.clear()
                for key, entry in saved.items():
                    one[key] = self._value_of(*entry)
            case list():
                one[:] = [self._value_of(*entry) for entry in saved]
            case _:
                one.load_state_dict(saved)
