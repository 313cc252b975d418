"""The global state of torch, numpy and Python that a worker swaps when another device takes its turn."""

# ruff: noqa: NPY002  # users draw from numpy's global generator

import random
from ctypes import string_at
from typing import Any
from weakref import WeakValueDictionary

import numpy as np
import torch
from numpy.random.mtrand import get_bit_generator, set_bit_generator

from node.host.turns import current_turn, of_worker, once
from node.learning.global_state.module_variables import (
    Variables,
    copy_variables,
    find_variables,
    read_variables,
    write_variables,
)
from node.learning.global_state.object_state import held_generator
from node.learning.model.flat_model import FlatModel
from node.learning.model.roles import named_tensors
from protocol.components.loader import file_of, scope_of
from protocol.components.objects import is_object, loaded_classes
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts
from protocol.host.device_cache import separate_caches
from protocol.host.notes import warn

MT19937_BYTES = 4 * 625
"""State of numpy's Mersenne Twister: 624 words and a position."""


class DeviceGlobals:
    """One device's gradient mode, current GPU, global random generators, and variables of users' files."""

    def __init__(self) -> None:
        """Begin with the state of the process, and with an unseeded generator for numpy."""
        self._numpy = _NumpyGenerator()
        self.variables: Variables = {}
        self._save_others()

    def save(self) -> None:
        """Take over the state of the process."""
        self._numpy.save()
        self.variables = read_variables(self.variables, loaded_classes)
        self._save_others()

    def _save_others(self) -> None:
        self._has_gradients = torch.is_grad_enabled()
        self._torch, self._python = torch.get_rng_state(), random.getstate()
        self._gpu: tuple[int, torch.Tensor] | None = None
        if torch.cuda.is_initialized():  # type: ignore[no-untyped-call]
            self._gpu = torch.cuda.current_device(), torch.cuda.get_rng_state()

    def restore(self) -> None:
        """Make this state that of the process."""
        self._numpy.restore()
        write_variables(self.variables)
        torch.set_grad_enabled(self._has_gradients)
        torch.set_rng_state(self._torch)
        random.setstate(self._python)
        if self._gpu:
            torch.cuda.set_device(self._gpu[0])
            torch.cuda.set_rng_state(self._gpu[1])


class _Snapshots(dict[str, Variables]):
    """The variables that the first device of a worker had at each stage of its start."""


def separate_variables(stage: str, experiment: Experiment) -> None:
    """In a worker, give this device copies of the variables that the first one had at the same stage."""
    if (turn := current_turn()) is None or not isinstance(turn.own, DeviceGlobals):
        return
    separate_caches()
    snapshots = once(_Snapshots)
    if stage in snapshots:
        turn.own.variables = copy_variables(snapshots[stage])
        write_variables(turn.own.variables)
    else:
        turn.own.variables = find_variables(
            scope_of(name)
            for key, name in device_parts(experiment).items()
            if key == "data.kind" or not is_object(file_of(name))  # each device loads the other objects
        )
        snapshots[stage] = copy_variables(turn.own.variables)
        if experiment.devices > 1 and (generator := held_generator()):
            once(_warn_of_generator, generator)


def _warn_of_generator(generator: str) -> None:
    warn(
        f"the devices of a worker share {generator}, and may draw the same numbers; use the global "
        "generators, which are seeded for each device, or set resources.devices_per_process = 1"
    )


class _Trained(WeakValueDictionary[int, torch.Tensor]):
    """The tensors that the devices of a worker train, by their `id`."""


def require_own_tensors(model: FlatModel) -> None:
    """Raise BadInput if another device of this worker trains a tensor of the model, too."""
    if (trained := of_worker(_Trained)) is None:
        return
    tensors = named_tensors(model.module)
    for name in model.roles.shared + model.roles.local:
        if id(tensors[name]) in trained:
            raise BadInput(
                f"model.kind: gives all devices of a worker the same tensor {name!r}, as from a cache or a "
                "class attribute; return new layers from each call, for example with copy.deepcopy"
            )
        trained[id(tensors[name])] = tensors[name]


class _NumpyGenerator:
    """A bit generator behind `np.random`, and the spare normal variate that numpy keeps apart from it.

    `get_state` and `set_state` take 60 microseconds each, so they are avoided while nothing is drawn.
    """

    def __init__(self) -> None:
        self._bits: np.random.BitGenerator = np.random.MT19937()
        self._words = b""
        self._with_spare: dict[str, Any] | None = None

    def save(self) -> None:
        self._bits, before = get_bit_generator(), self._words
        is_twister = type(self._bits) is np.random.MT19937
        self._words = string_at(self._bits.ctypes.state_address, MT19937_BYTES) if is_twister else b""
        if self._with_spare or not is_twister or self._words != before:
            state: Any = np.random.get_state(legacy=False)
            self._with_spare = state if state["has_gauss"] else None

    def restore(self) -> None:
        set_bit_generator(self._bits)  # discards the spare variate
        if self._with_spare:
            np.random.set_state(self._with_spare)
