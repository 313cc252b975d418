"""If started as root, become the owner of the runs folder; then run the command.

Files of a run then belong to the owner of that folder on the host. The image itself uses an unprivileged
user; only compose starts it as root, with no other rights than to change the user. A container that must
not see the runs folder names another file of that user in HEARSAY_OWNER_OF.

Two variables name a pipe in a common volume, through which one container learns that another has ended,
however it did. A command with HEARSAY_HOLDS keeps the pipe open and never writes. One with HEARSAY_ENDS_WITH
has it as its standard input, which then ends with the other command.

Docker restarts a container after any exit code but 0. With HEARSAY_FAILS_ONLY_IF_KILLED, the exit code is 0
unless a signal has killed the command, so that a refusal is final.
"""

import os
import signal
import sys
from contextlib import suppress
from pathlib import Path
from time import monotonic, sleep

APPEAR_WALL_S = 10.0
"""A file that has not come by then went with its volume: the other container has ended already."""


def await_file(path: str) -> None:
    """Wait for a file of the coordinator's container; exit if that has ended."""
    deadline_s = monotonic() + APPEAR_WALL_S
    while not Path(path).exists():
        if monotonic() > deadline_s:
            sys.exit(0)
        sleep(0.05)


def supervise(command: list[str]) -> int:
    """Run a command and pass signals on to it; return 128 plus the signal that killed it, else 0."""
    passed_on = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP}
    signal.pthread_sigmask(signal.SIG_BLOCK, passed_on)  # until there is a process to pass them to
    child = os.posix_spawnp(command[0], command, os.environ, setsigmask=())
    for number in passed_on:
        signal.signal(number, lambda received, _: os.kill(child, received))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, passed_on)
    status = os.waitpid(child, 0)[1]
    return 128 + os.WTERMSIG(status) if os.WIFSIGNALED(status) else 0


if os.getuid() == 0:
    await_file(owned := os.environ.get("HEARSAY_OWNER_OF", "/runs"))
    owner = Path(owned).stat()
    os.setgroups([])
    os.setgid(owner.st_gid)
    os.setuid(owner.st_uid)
if held := os.environ.get("HEARSAY_HOLDS"):
    with suppress(OSError):  # the run goes on without its page
        draft = Path(f"{held}.new")  # without a writer, the pipe would seem to have ended
        draft.unlink(missing_ok=True)
        os.mkfifo(draft)
        os.set_inheritable(os.open(draft, os.O_RDWR), True)
        draft.rename(held)
if awaited := os.environ.get("HEARSAY_ENDS_WITH"):
    await_file(awaited)
    os.dup2(os.open(awaited, os.O_RDONLY | os.O_NONBLOCK), 0)
    os.set_blocking(0, True)
if os.environ.get("HEARSAY_FAILS_ONLY_IF_KILLED"):
    sys.exit(supervise(sys.argv[1:]))
os.execvp(sys.argv[1], sys.argv[1:])  # noqa: S606
