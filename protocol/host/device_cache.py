"""A cache for users' stateful objects, which the devices of a worker must not share."""

from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
from typing import Any

_results = ContextVar[dict[object, Any]]("results")
"""Each device of a worker is a greenlet, and so has its own value."""


def separate_caches() -> None:
    """From now on, cache results for the running device instead of its process."""
    _results.set(_results.get({}))


def device_cache[*Arguments, ResultT](
    function: Callable[[*Arguments], ResultT],
) -> Callable[[*Arguments], ResultT]:
    """Cache the results of a function like `functools.cache`, for each device."""
    of_process: dict[object, ResultT] = {}

    @wraps(function)
    def cached(*arguments: *Arguments) -> ResultT:
        results: dict[object, ResultT] = _results.get(of_process)
        if (key := (function, arguments)) not in results:
            results[key] = function(*arguments)
        return results[key]

    return cached
