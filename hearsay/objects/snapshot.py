"""Takes the snapshot of an object that stands for a custom component."""

import inspect
import re
import sys
from collections.abc import Mapping, Sized
from functools import cache, partial
from io import BytesIO
from typing import Self

from hearsay.objects.identity import identity
from hearsay.objects.pickler import Pickler
from hearsay.objects.samples import WithholdingPickler
from protocol.components.objects import ARGUMENTS, PYTHON, SUFFIX, Header, Snapshot, snapshots
from protocol.components.signature import signature
from protocol.dataset import Dataset
from protocol.errors import BadInput

_BASES = {
    "data.kind": ("protocol.dataset", "Dataset", "a hearsay.Dataset(x, y), a data set of torch, "),
    "model.kind": ("torch.nn", "Module", "a torch.nn.Module, "),
    "task.kind": ("node.learning.task", "Task", "a hearsay.Task, "),
    "aggregation.method": ("node.aggregation.methods.method", "Method", "a hearsay.Method, "),
    "aggregation.correction": ("node.aggregation.correction", "Correction", "a hearsay.Correction, "),
    "codec.kind": ("protocol.wire.codecs.number_format", "NumberFormat", "a hearsay.NumberFormat, "),
}
"""Settings that also take an instance -> module and name of its base class, and how errors describe it."""


class ObjectName(str):
    """`FILE.object:NAME`, which keeps its snapshot alive for as long as an experiment has it."""

    snapshot: Snapshot

    def __deepcopy__(self, _memo: object) -> Self:
        return self

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        return str, (f"{self}",)


def take_snapshot(part: object, key: str) -> ObjectName:
    """Serialise an object as it is now, and leave it unchanged.

    Raises BadInput if the setting takes no such object, or if it cannot be serialised.
    """
    name = _name(part)
    if key == "data.kind" and _has_items(part):
        part = Dataset(part)
    module, base, instances = _BASES.get(key, ("", "", ""))
    is_instance = isinstance(part, getattr(sys.modules.get(module), base, ()))
    if not is_instance and (not callable(part) or _has_items(part) or _is_other_instance(part, key)):
        raise BadInput(
            f"{ARGUMENTS.get(key, key)}: got {type(part).__name__}; give {instances}a function or class, or "
            f'"FILE:FUNCTION"'
        )
    try:
        file = f"{key.partition('.')[0]}-{identity((key, name, part))}{SUFFIX}"
        snapshot = snapshots.get(file) or _serialise(part, key, name, is_instance=is_instance)
    except MemoryError:
        raise
    except Exception as error:  # pickling calls methods of any object
        reason = str(error).partition("\n")[0] or type(error).__name__
        raise BadInput(
            f"{ARGUMENTS.get(key, key)}: {name} cannot be serialised for the devices ({reason}); pass a "
            f"function that creates such values when it is called"
        ) from error
    found = ObjectName(f"{file}:{name}")
    found.snapshot = snapshots[file] = snapshot
    return found


def _serialise(part: object, key: str, name: str, *, is_instance: bool) -> Snapshot:
    class_id = cache(identity)
    whole = Pickler(complete := BytesIO(), class_id)
    whole.dump(part)
    # Classes with stand-ins must not replace complete ones that this process has loaded.
    withholding = WithholdingPickler(stored := BytesIO(), lambda one: f"{class_id(one)} withheld", key)
    withholding.dump(part)
    wanted = () if is_instance or not callable(part) else signature(part).parameters.values()
    takes_all = any(one.kind is one.VAR_KEYWORD for one in wanted)
    header = Header(
        key=key,
        name=name,
        is_instance=is_instance,
        parameters=None if takes_all else tuple(one.name for one in wanted),
        keywords=tuple(sorted(whole.keywords | {one.name for one in wanted})) if takes_all else (),
        withheld=tuple(withholding.withheld),
        python=PYTHON if withholding.lines else "",
        lines=whole.lines,
        hashed_by=PYTHON if whole.lines else "",
    )
    return Snapshot(header, (stored if header.withheld else complete).getvalue(), complete.getvalue())


def _name(part: object) -> str:
    """Return the name of a function or class, or that of an instance's class, as an identifier."""
    while isinstance(part, partial):
        part = part.func
    name = part.__name__ if inspect.isroutine(part) or inspect.isclass(part) else type(part).__name__
    return re.sub(r"^(?=\d|$)", "_", re.sub(r"\W", "", name, flags=re.ASCII))


def _has_items(part: object) -> bool:
    """Say whether an object is a data set with labelled items; arrays and tables need labels beside them."""
    if inspect.isclass(part) or isinstance(part, Mapping | tuple | bytes) or hasattr(part, "__array__"):
        return False
    return isinstance(part, Sized) and hasattr(part, "__getitem__") and not hasattr(part, "parameters")


def _is_other_instance(part: object, key: str) -> bool:
    """Say whether a callable object belongs to another argument, as a module that is given for the task."""
    return key in _BASES and isinstance(part, getattr(sys.modules.get("torch.nn"), "Module", ()))
