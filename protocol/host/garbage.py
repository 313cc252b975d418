"""Keeps the garbage collector away from objects that stay until the process ends."""

import atexit
import gc
import sys


def freeze_objects() -> None:
    """Call `gc.freeze`, so that garbage collections skip all existing objects, also at the exit."""
    gc.freeze()


@atexit.register
def _release_triton() -> None:
    """Triton, which comes with torch's CUDA build, would list its uncollected objects as leaks on stderr."""
    if "triton" in sys.modules:
        gc.unfreeze()
