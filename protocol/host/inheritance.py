"""Passes state to the child processes of `multiprocessing`, such as the workers of a `DataLoader`."""

from collections.abc import Callable
from dataclasses import dataclass
from multiprocessing import current_process


def restore_in_children[State](restore: Callable[[State], object], state: State) -> None:
    """Let later child processes call `restore(state)` before they unpickle their arguments.

    A forked child has the state already. An environment variable would not do, since a fork server keeps the
    environment with which it has started. Each `Process` copies the `_config` of its parent instead.
    """
    vars(current_process())["_config"][restore] = _Inherited(restore, state)


@dataclass
class _Inherited[State]:
    restore: Callable[[State], object]
    state: State

    def __reduce__(self) -> tuple[object, ...]:
        return _restored, (self.restore, self.state)


def _restored[State](restore: Callable[[State], object], state: State) -> _Inherited[State]:
    restore(state)
    return _Inherited(restore, state)
