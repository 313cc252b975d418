"""If started as root, become the owner of the runs folder; then run the command.

Files of a run then belong to the owner of that folder on the host. The image itself uses an unprivileged
user; only compose starts it as root, with no other rights than to change and signal the user. One that must
not see the runs folder names another file of that user in HEARSAY_OWNER_OF. If the engine has created the
runs folder for root, the coordinator's container first gives it to the owner of the experiment.

Two variables name a pipe in a common volume, through which one container learns that another has ended,
however it did. A command with HEARSAY_HOLDS keeps the pipe open and never writes. One with HEARSAY_ENDS_WITH
has it as its standard input, which then ends with the other command.

Compose stops containers in the reverse order of their start. Devices start first, so that the coordinator can
still end their run. Their command begins with `--after FILE`, and runs once the coordinator has written FILE.

Docker restarts a container after any exit code but 0, also after a refusal. With HEARSAY_RESTARTS, the limit
of that policy, only a command that was killed runs again. After one that ended by itself, the restarts just
repeat its exit code.

Of several containers with the same file in HEARSAY_PLACE, only the one that locks it runs its command. With a
folder in HEARSAY_PLACES, a container locks any of the coordinator's files there, and ends if all are taken.
"""

import fcntl
import os
import shlex
import signal
import sys
from contextlib import suppress
from pathlib import Path
from time import monotonic, sleep, time

APPEAR_WALL_S = 10.0
"""A file that has not come by then went with its volume: the other container has ended already."""
COORDINATOR_WALL_S = 600.0
"""How long a device waits for the coordinator's container, which starts after those of all devices."""
PIPE = Path(os.environ.get("HEARSAY_PIPE", "/alive/coordinator"))
"""The pipe that the coordinator's container holds."""
RUNS = Path("/runs")
EXPERIMENTS = Path("/experiments")
RESTART_WALL_S = 10.0
"""A start that comes later than this after an exit is the user's, not a restart by Docker."""
CODES = Path(os.environ.get("TMPDIR", "/tmp"), "hearsay-exit-codes")  # noqa: S108  # private to the container
"""The exit codes of the next restarts, a byte each."""


def await_file(path: str) -> None:
    """Wait for a file of the coordinator's container; exit if that has ended."""
    deadline_s = monotonic() + APPEAR_WALL_S
    while not Path(path).exists():
        if monotonic() > deadline_s:
            sys.exit(0)
        sleep(0.05)


def await_coordinator(file: Path) -> None:
    """Wait until the coordinator has written a file; exit if it ends first, since it has said why."""
    deadline_s = monotonic() + COORDINATOR_WALL_S
    while not file.exists():
        if has_ended(PIPE):
            sys.exit(0)
        if monotonic() > deadline_s:
            sys.exit(f"hearsay: no coordinator within {COORDINATOR_WALL_S:g} s; use docker compose up")
        sleep(0.05)


def has_ended(pipe: Path) -> bool:
    """Say whether a container has held a pipe, and holds it no longer."""
    try:
        with os.fdopen(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as opened:
            return opened.read(1) == b""  # None while there is a writer
    except FileNotFoundError:
        return False


def lock(file: Path) -> bool:
    """Lock a file for as long as the command runs; return False if another container has it."""
    descriptor = os.open(file, os.O_RDONLY | os.O_CREAT, 0o644)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        return False
    os.set_inheritable(descriptor, True)
    return True


def take_place(file: Path) -> None:
    """Lock a file; if another container has it, idle until the run ends."""
    if not lock(file):
        sys.stderr.write(
            f"hearsay: this container is idle, since another one is {file.stem.replace('-', ' ')}; for more "
            "devices, raise the setting devices, and repeat hearsay render compose with --force\n"
        )
        while not has_ended(PIPE):  # with --abort-on-container-exit, an exit would end the run
            sleep(0.2)
        sys.exit(0)


def hand_over_runs() -> None:
    """Give a runs folder that the engine has just created to the owner of the experiment."""
    # Files that earlier releases have rendered lack the right to do so.
    with suppress(OSError):
        if RUNS.stat().st_uid != 0:
            return
        owner = EXPERIMENTS.stat()
        if owner.st_uid == 0:  # a run of sites mounts single files into a folder of the container
            owner = next(EXPERIMENTS.glob("*.toml"), EXPERIMENTS).stat()
        if not any(RUNS.iterdir()):
            os.chown(RUNS, owner.st_uid, owner.st_gid)
        elif owner.st_uid != 0:
            sys.stderr.write(
                "hearsay: warning: the runs folder belongs to root, and so will the results; "
                "change that with sudo chown -R $USER: runs\n"
            )


def split_options(command: list[str]) -> list[str]:
    """Return the coordinator's command with HEARSAY_ARGS as separate words; podman-compose passes one."""
    options = os.environ.get("HEARSAY_ARGS", "")
    if command[:2] != ["hearsay", "run"] or command[-1] != options:
        return command
    try:
        return command[:-1] + shlex.split(options)
    except ValueError as error:
        sys.stderr.write(f"hearsay: HEARSAY_ARGS={options}: {str(error).lower()}; quote as in a shell\n")
        sys.exit(2)


def pending_codes() -> bytes:
    """Return the exit codes that restarts have yet to repeat."""
    try:
        return CODES.read_bytes() if time() - CODES.stat().st_mtime < RESTART_WALL_S else b""
    except FileNotFoundError:
        return b""


def repeat_exit() -> None:
    """Exit with the code of the command, if Docker restarts it although it had ended by itself."""
    codes = pending_codes()
    CODES.write_bytes(codes[1:])
    if codes:
        sys.exit(codes[0])


def supervise(command: list[str], restarts: int) -> int:
    """Run a command and pass signals on to it; return its exit code, or 128 plus a fatal signal."""
    passed_on, is_stopped = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP}, False

    def pass_on(number: int, _: object) -> None:
        nonlocal is_stopped
        is_stopped = True  # no restart follows `docker stop`
        os.kill(child, number)

    signal.pthread_sigmask(signal.SIG_BLOCK, passed_on)  # until there is a process to pass them to
    child = os.posix_spawnp(command[0], command, os.environ, setsigmask=())
    for number in passed_on:
        signal.signal(number, pass_on)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, passed_on)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if code > 0 and not is_stopped:
        CODES.write_bytes(bytes([code] * restarts))
    return code if code >= 0 else 128 - code


command = sys.argv[1:]
if command[0] == "--after":
    if not pending_codes():
        await_coordinator(Path(command[1]))
    command = command[2:]
if os.getuid() == 0:
    if "HEARSAY_HOLDS" in os.environ:
        hand_over_runs()
    await_file(owned := os.environ.get("HEARSAY_OWNER_OF", "/runs"))
    owner = Path(owned).stat()
    os.setgroups([])
    os.setgid(owner.st_gid)
    os.setuid(owner.st_uid)
if held := os.environ.get("HEARSAY_HOLDS"):
    with suppress(OSError):  # the run continues without its dashboard
        draft = Path(f"{held}.new")  # without a writer, the pipe would seem to have ended
        draft.unlink(missing_ok=True)
        os.mkfifo(draft)
        os.set_inheritable(os.open(draft, os.O_RDWR), True)
        draft.rename(held)
if awaited := os.environ.get("HEARSAY_ENDS_WITH"):
    await_file(awaited)
    os.dup2(os.open(awaited, os.O_RDONLY | os.O_NONBLOCK), 0)
    os.set_blocking(0, True)
if (place := os.environ.get("HEARSAY_PLACE")) and not pending_codes():
    take_place(Path(place))
places = os.environ.get("HEARSAY_PLACES")
if places and not pending_codes() and not any(map(lock, Path(places).glob("device-*.lock"))):
    sys.exit(0)  # the coordinator has said that some containers are spare
if limit := os.environ.get("HEARSAY_RESTARTS"):
    repeat_exit()
    sys.exit(supervise(command, int(limit)))
os.execvp(command[0], split_options(command))  # noqa: S606
