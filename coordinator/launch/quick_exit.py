"""Ends the fork server at once when its command has ended; only the server imports this module.

Python would unload torch first. That takes 2 s, in which the server holds the output of the command open. The
server's socket is removed here, since a command that was killed cannot do it.
"""

import atexit
import os

from coordinator.launch.fork_server import remove_socket, server_socket


def _exit(server_pid: int) -> None:
    if os.getpid() == server_pid:  # not a forked device
        remove_socket(server_socket())
        os._exit(0)


atexit.register(_exit, os.getpid())
