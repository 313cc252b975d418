"""Keeps the garbage collector away from what the fork server loads; only the server imports this module.

Collections take a third of the time of importing torch. In a device they would also write to every loaded
object, and so copy memory that all devices share.
"""

import gc
import os

gc.disable()
os.register_at_fork(before=gc.freeze, after_in_parent=gc.enable, after_in_child=gc.enable)
