"""Keeps the garbage collector away from what the fork server loads; only the server imports this module.

Collections take a third of the time of importing torch. In a device they would also write to every loaded
object, and so copy memory that all devices share.
"""

import gc
import os
from functools import cache


@cache  # once: devices inherit the hook, and their own garbage must be collected
def _freeze() -> None:
    gc.freeze()
    gc.enable()


gc.disable()
os.register_at_fork(before=_freeze)
