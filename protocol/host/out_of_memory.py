"""Turns a failed allocation into one line that names what is too large, and what to reduce."""

import re
import traceback
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from errno import ENOMEM
from pathlib import Path

from protocol.errors import BadInput
from protocol.host.custom_files import custom_files
from protocol.host.loss import Loss

_MODEL = "the model", "use a smaller model (such as a lower model.hidden or model.width), or fewer devices"
_BATCH = "a batch", "lower training.batch_size, or use smaller samples or a smaller model"
_DATA = "the data", "use a smaller data set (data.file, data.num_samples), fewer columns, or fewer devices"
_EXCHANGE = "the exchange", "use a smaller model, fewer devices, or a graph with fewer links"
_GRAPH = "the graph", "use fewer devices, or a graph.kind with fewer links"
_IMAGES = "the images", "lower data.image_size or training.batch_size, or use smaller image files"
_PLAN = "the plan", "use fewer devices, a graph.kind with fewer links, fewer rounds, or a smaller model"
_TRACE = "the trace", "use a trace with fewer rows, fewer devices (trace.devices), or fewer rounds"
_ANY = "this work", "use fewer devices, fewer rounds, a smaller model, or less data"
CAUSES = {
    "coordinator.network.traces": _TRACE,
    "coordinator.network": _GRAPH,
    "hearsay.planning": _PLAN,
    "coordinator.schedule": _PLAN,
    "coordinator.results": ("the results", "use fewer runs, rounds or devices"),
    "node.aggregation": _EXCHANGE,
    "node.radio": _EXCHANGE,
    "node.transport": _EXCHANGE,
    "node.workloads.images.decoding": _IMAGES,
    "node.workloads.data.image_reader": _IMAGES,
    "node.workloads.data": _DATA,
    "node.workloads.tables": _DATA,
    "node.learning.source": _DATA,
    "node.host.array_cache": _DATA,
    "node.learning.model.flat_model": _MODEL,
    "node.workloads.models.build": _MODEL,
    "node.workloads.pretrained.build": _MODEL,
    "node.learning.optimiser": _MODEL,
    "node.workloads.prediction": ("the prediction", "give fewer rows at a time"),
    "node.learning.training": _BATCH,
    "node.workloads.trial": _BATCH,
    "node.commands.survey": _BATCH,
}
"""Package or module -> what it allocates, and the remedy. The innermost one in a traceback counts."""
SIGKILL_HINT = "if the system ran out of memory, use fewer devices, or a smaller model, batch or data set"
"""Linux grants most allocations, and kills a process with SIGKILL when its pages cannot be provided."""

_FAILED_ALLOCATION = re.compile(
    r"can't allocate memory|not enough memory|out of memory|bad_alloc|_ALLOC_FAILED|unable to mmap.*\(12\)"
    r"|size calculation overflowed|numel: integer multiplication overflow"  # torch
    r"|array is too big|Maximum allowed (dimension|size) exceeded"  # numpy
)
_SIZE = re.compile(r"allocate (\d+) bytes|allocate ([\d.]+ [KMGTPE]iB)")


class OutOfMemory(BadInput, MemoryError):
    """Something is too large for the memory of the host or the GPU."""


@contextmanager
def explaining_out_of_memory() -> Iterator[None]:
    """Raise OutOfMemory for a failed allocation, also if another error wraps it; also a decorator."""
    try:
        yield
    except Exception as error:
        if not (line := explain_out_of_memory(error)):
            raise
        raise OutOfMemory(line) from None


def explain_out_of_memory(error: BaseException) -> str:
    """Return one line if an error or one of its causes is a failed allocation; otherwise an empty string."""
    chain = [error]
    while not _is_failed_allocation(chain[-1]):
        if (cause := chain[-1].__cause__) is None or cause in chain:
            return ""
        chain.append(cause)
    for one in chain:
        traceback.clear_frames(one.__traceback__)  # their variables may hold all of the memory
    message = str(chain[-1])
    if isinstance(chain[-1], OutOfMemory):
        return message
    (what, remedy), details = _ANY, list[str]()
    for frame, number in (place for one in chain for place in traceback.walk_tb(one.__traceback__)):
        module, file = f"{frame.f_globals.get('__name__')}.", frame.f_code.co_filename
        what, remedy = next((CAUSES[one] for one in CAUSES if module.startswith(f"{one}.")), (what, remedy))
        if file in custom_files:
            details = [f"{Path(file).name}, line {number}"]
    if size := _SIZE.search(message):
        amount = size[2].replace(". ", " ") if size[2] else f"{int(size[1]) / 2**30:,.2f} GiB"
        details.append(f"{amount} could not be allocated")
    memory = "GPU memory" if re.search("CUDA|CUBLAS|CUDNN", message) else "memory"
    where = f" ({': '.join(details)})" if details else ""
    return f"not enough {memory} for {what}{where}; {remedy}"


def sigkill_hint(losses: Iterable[Loss]) -> str:
    """Return a remedy to append to the reasons why processes ended, if that may be a lack of memory."""
    return f"; {SIGKILL_HINT}" if any(loss.cause == "killed" for loss in losses) else ""


def _is_failed_allocation(error: BaseException) -> bool:
    if isinstance(error, OSError):
        return error.errno == ENOMEM
    # Torch and numpy have no class of their own for these.
    has_message = isinstance(error, RuntimeError | ValueError) and _FAILED_ALLOCATION.search(str(error))
    return isinstance(error, MemoryError) or bool(has_message)
