"""Compares a function or class in this process with the one that a device gets by importing its file.

Source code cannot tell whether they are equal: a script may change any value through an alias, or take it
from its command line.
"""

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import suppress
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from pathlib import Path
from types import FunctionType

from coordinator.launch.describe import FETCH_WALL_S
from coordinator.launch.fork_server import fork, warm_up_early
from hearsay.objects.identity import identity, parts_of
from hearsay.objects.origin import is_installed, is_users, modules_imported, nested_code, resolved
from hearsay.objects.pickler import Pickler
from protocol.components.loader import find_custom, scope_of


def current_state(part: object) -> str:
    """Return a hash of code and values that does not depend on the name under which a file was imported."""
    return identity(part, _comparable_parts)


def late_imports(part: object) -> dict[str, object]:
    """Return the variables of users' modules that functions import in their bodies, by `MODULE:NAME`."""
    found: dict[str, object] = {}

    def visit(one: object, pickler: Pickler) -> Iterator[object]:
        if isinstance(one, FunctionType) and not is_installed(one):
            names = {name for code in nested_code(one.__code__) for name in code.co_names}
            for module in filter(is_users, map(sys.modules.get, modules_imported(one.__code__))):
                scope = vars(module)
                for name in names & scope.keys():
                    found[f"{scope['__name__']}:{name}"] = resolved(scope[name])
        return (inner for inner in _comparable_parts(one, pickler) if type(inner) is not memoryview)

    identity(part, visit)
    return found


def imported_state(name: str, key: str) -> str:
    """Return `current_state` of `FILE:NAME` in a new process; empty if the import fails there."""
    warm_up_early()
    reading, writing = Pipe(duplex=False)
    with reading:
        with writing:
            process = fork(_send_state, name, key, writing)
        try:
            return reading.recv_bytes().decode() if reading.poll(FETCH_WALL_S) else ""
        except EOFError:
            return ""
        finally:
            process.kill()
            process.join()


def _send_state(name: str, key: str, answer: Connection) -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    for stream in (1, 2):
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream)
    sys.argv = ["node", "--device", "0"]  # a file that parses its command line finds that of a device
    scope = scope_of(find_custom(name, Path.cwd(), key))
    answer.send_bytes(current_state(scope[name.rpartition(":")[2]]).encode())


def _comparable_parts(whole: object, pickler: Pickler) -> Iterator[object]:
    kind = type(whole)
    if kind.__module__ != "builtins" and is_installed(kind):
        # A library's own instance counts by its name: `scipy.stats.norm` holds an unseeded generator.
        scope = vars(sys.modules[kind.__module__]).copy()
        if names := [name for name, one in scope.items() if one is whole]:
            yield min(names)
            return
    with suppress(Exception):  # what cannot be serialised, such as a lock, counts by its type
        for one in parts_of(whole, pickler):
            if type(one) is str and one == "__main__":
                yield Path(getattr(sys.modules[one], "__file__", "")).stem.replace(".", " ")
            elif type(one) is str and is_users(sys.modules.get(one)):
                yield one.rpartition(".")[2]
            else:
                yield one
