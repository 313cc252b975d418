"""The compiled library. Importing this module loads it, which registers the device type with torch."""

import ctypes
import os
from pathlib import Path

from tests.tools.host_cuda import BUILD_VARIABLE, LIBRARY

BUILD = Path(os.environ[BUILD_VARIABLE])

native = ctypes.CDLL(str(BUILD / LIBRARY))
native.has_context.restype = ctypes.c_bool
native.default_generator.restype = ctypes.c_void_p
native.pin.argtypes = (ctypes.c_void_p, ctypes.c_size_t)
native.unpin.argtypes = (ctypes.c_void_p,)
