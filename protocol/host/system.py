"""Features that not every system or build of Python has, each with its fallback.

Pythons of conda and uv are built for an old C library, and lack calls that the kernel has: these are made
directly. macOS, sandboxes and old kernels lack the features themselves.
"""

import ctypes
import errno
import fcntl
import os
import platform
import resource
import signal
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from time import clock_gettime, sleep
from typing import NamedTuple, NoReturn

import psutil

from protocol.host.storage.files import lock
from protocol.host.threads import start_thread

KERNEL_FOLDERS = ("/proc", "/sys")
"""Virtual file systems of the kernel, whose files are never inputs of a run."""
LOOK_WALL_S = 0.2
"""Time between two looks at a process whose end the system does not report."""
PROC = Path("/proc")
_IS_LINUX = sys.platform == "linux"
_OPEN_MAX = 10_240
"""Open files that macOS grants a process whose hard limit is infinite."""
_MAX_HEAP_BLOCK_BYTES = 2**25
# Numbers of Linux's interface.
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_SYS_PIDFD_OPEN = 434
_MFD_CLOEXEC, _MFD_ALLOW_SEALING = 1, 2
_F_ADD_SEALS, _F_GET_SEALS = 1033, 1034
_F_SEAL_SHRINK, _F_SEAL_GROW = 2, 4
_FIXED_SIZE = _F_SEAL_SHRINK | _F_SEAL_GROW
_TCP_INFO = struct.Struct("=2xBB20xI28xI8xI48xQQ8xII16xQ")
"""Of `struct tcp_info`: retransmits, probes, unacked, last_ack_recv, rtt, bytes_acked, bytes_received,
notsent_bytes, min_rtt and busy_time."""
_TCP_INFO_MIN_BYTES = 136
"""Up to bytes_received; old kernels lack the later fields."""


class TcpState(NamedTuple):
    """What the kernel knows of a TCP connection."""

    bytes_acked: int = 0
    bytes_received: int = 0
    busy_wall_s: float = 0.0
    """Time in which the connection had bytes to send."""
    round_trip_wall_s: float = 0.0
    """Running mean."""
    silent_wall_s: float = 0.0
    """Time since the last acknowledgement."""
    is_unanswered: bool = False
    """Whether segments or probes are being repeated."""
    has_unacknowledged: bool = False
    has_unsent: bool = False
    min_round_trip_wall_s: float = 0.0
    """The shortest recent one, which has little time in queues."""
    num_retransmissions: int = 0
    """Of the oldest unacknowledged segment."""


def num_cores() -> int:
    """Return the number of cores that this process may use, else that of the host."""
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def busy_cores() -> float:
    """Return how many of the cores that this process may use are steadily busy; it waits for up to a second.

    The load average would lag. The quietest interval counts, so processes that are just ending do not.
    """
    own = os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else range(num_cores())
    intervals = [psutil.cpu_percent(LOOK_WALL_S, percpu=True) for _ in range(5)]
    return min(sum(used for core, used in enumerate(one) if core in own) for one in intervals) / 100


def processor_name() -> str:
    """Return the model of the processor, else its architecture."""
    return _proc_field("cpuinfo", "model name") or platform.processor() or platform.machine()


def total_memory_bytes() -> int:
    """Return the size of the host's memory."""
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def available_memory_bytes() -> int:
    """Return the memory that new processes can get, else all memory."""
    try:
        return psutil.virtual_memory().available
    except OSError:
        return total_memory_bytes()


def network_namespace() -> str:
    """Return an identifier of this process's network namespace, unique across hosts, else the host's name.

    Processes with the same identifier share one loopback interface.
    """
    return _namespace("net") or socket.gethostname()


def process_namespace() -> str:
    """Return an identifier that processes share if they see the same process ids; empty if it is unknown."""
    return _namespace("pid")


def _namespace(kind: str) -> str:
    try:
        boot = (PROC / "sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
        return f"{boot}/{(PROC / 'self/ns' / kind).stat().st_ino}"
    except OSError:
        return ""


def raise_descriptor_limit() -> int:
    """Let this process open as many files as it may; return how many.

    Each device takes two or more descriptors of the coordinator, and each link one in a process that hosts
    all devices: the usual limit of 1,024 is soon reached.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = max(soft, _OPEN_MAX) if hard == resource.RLIM_INFINITY else hard
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    except ValueError, OSError:
        return soft
    return wanted


def leaves_enough_descriptors(descriptor: int) -> bool:
    """Say whether half of this process's descriptors are free; new ones get the lowest free number."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return limit == resource.RLIM_INFINITY or descriptor < limit // 2


def open_current_folder() -> int:
    """Return a descriptor for `os.fchdir`; without O_PATH, the folder has to be readable."""
    return os.open(".", getattr(os, "O_PATH", os.O_RDONLY))


def create_memory_file(name: str, num_bytes: int, *, sparse_bytes: int = 0) -> int:
    """Return the descriptor of an anonymous file in memory; raises OSError if there can be none.

    Its size is fixed: if it shrank, SIGBUS would kill its readers. All but the first sparse_bytes are
    allocated, so that too little memory is an error now, not later.
    """
    flags = _MFD_CLOEXEC | _MFD_ALLOW_SEALING
    if hasattr(os, "memfd_create"):
        descriptor: int = os.memfd_create(name, flags)
    else:
        descriptor = _call_linux("memfd_create", name.encode(), flags)
    try:
        os.ftruncate(descriptor, num_bytes)
        if hasattr(os, "posix_fallocate"):
            os.posix_fallocate(descriptor, sparse_bytes, num_bytes - sparse_bytes)
        fcntl.fcntl(descriptor, _F_ADD_SEALS, _FIXED_SIZE)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def open_memory_file(name: str, pid: int, descriptor: int) -> int:
    """Open what `create_memory_file` gave another process; raises OSError for anything else."""
    path = PROC / f"{pid}/fd/{descriptor}"
    # On another host or in another container, the numbers mean something else.
    if str(path.readlink()).startswith(f"/memfd:{name}"):
        opened = os.open(path, os.O_RDWR)
        with suppress(OSError):
            if fcntl.fcntl(opened, _F_GET_SEALS) & _FIXED_SIZE == _FIXED_SIZE:
                return opened
        os.close(opened)
    raise OSError(errno.EINVAL, "not a memory file of fixed size", str(path))


def create_locked_file(file: Path, num_bytes: int) -> int:
    """Return the descriptor of a new file that only this user can open; raises OSError if there can be none.

    It gets its name when it is locked and allocated: if a page found no room later, SIGBUS would kill its
    writer.
    """
    if not (hasattr(os, "O_TMPFILE") and hasattr(os, "posix_fallocate")):
        raise _os_error(errno.ENOSYS)
    descriptor = os.open(file.parent, os.O_TMPFILE | os.O_RDWR, 0o600)
    try:
        lock(descriptor, wait=False)
        os.posix_fallocate(descriptor, 0, num_bytes)
        # Python follows the link in /proc only if it gets a folder's descriptor, which a whole path ignores.
        os.link(PROC / f"self/fd/{descriptor}", file, src_dir_fd=descriptor)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def can_share_memory() -> bool:
    """Say whether processes can open each other's memory files."""
    try:
        with os.fdopen(create_memory_file("trial", 1), "rb") as file:
            os.close(open_memory_file("trial", os.getpid(), file.fileno()))
    except OSError:
        return False
    return True


def tcp_state(stream: socket.socket) -> TcpState | None:
    """Return the state of a TCP connection; None if the system does not tell."""
    info = b""
    if _IS_LINUX and hasattr(socket, "TCP_INFO"):
        with suppress(OSError):
            info = stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    if len(info) < _TCP_INFO_MIN_BYTES:
        return None
    fields = _TCP_INFO.unpack(info.ljust(_TCP_INFO.size, b"\0"))
    retransmits, probes, unacked, silent_ms, round_trip_us, acked, received, unsent, min_us, busy_us = fields
    return TcpState(
        bytes_acked=acked,
        bytes_received=received,
        busy_wall_s=busy_us / 1e6,
        round_trip_wall_s=round_trip_us / 1e6,
        silent_wall_s=silent_ms / 1e3,
        is_unanswered=retransmits > 0 or probes > 1,  # a single probe may just be on its way
        has_unacknowledged=unacked > 0,
        has_unsent=unsent > 0,
        min_round_trip_wall_s=min_us / 1e6,
        num_retransmissions=retransmits,
    )


def received_bytes(stream: socket.socket) -> int | None:
    """Return the bytes that a TCP connection has received; None if the system does not tell."""
    state = tcp_state(stream)
    return state.bytes_received if state else None


def watch_process(pid: int) -> int:
    """Return a descriptor that becomes readable when a process ends; raises OSError if it is gone."""
    with suppress(OSError):  # Linux before 5.3, or a sandbox that forbids the call
        if hasattr(os, "pidfd_open"):
            return int(os.pidfd_open(pid))
        return _call_linux("syscall", *map(ctypes.c_long, (_SYS_PIDFD_OPEN, pid, 0)))
    os.kill(pid, 0)
    reading, writing = os.pipe()
    start_thread(f"process {pid}", _close_at_end, pid, writing)
    return reading


def redirect_output(file: Path) -> None:
    """Append stdout and stderr of this process to a file, so that `has_output_in` can tell."""
    with file.open("ab") as output:
        with suppress(BlockingIOError):  # held by a child of an earlier writer
            lock(output.fileno(), wait=False)
        os.dup2(output.fileno(), 1)
        os.dup2(output.fileno(), 2)


def has_output_in(pid: int, file: Path) -> bool:
    """Say whether a process has redirected its output to a file, else whether any living one has."""
    try:
        if (PROC / "self/fd").is_dir():
            return file.samefile(PROC / f"{pid}/fd/1")
        with file.open("rb") as output:
            lock(output.fileno(), wait=False, shared=True)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def queued_wall_s() -> float:
    """Return the total seconds that this thread has waited for a CPU core; 0 unless Linux reports it."""
    try:
        return int(Path("/proc/thread-self/schedstat").read_bytes().split()[1]) / 1e9
    except OSError:
        return 0.0


def cpu_s(pid: int) -> float:
    """Return the CPU seconds of all threads of a process so far; raises OSError if it is gone.

    On Linux, psutil's value has steps of 10 ms, which is longer than a round. There each process has a CPU
    clock with the number (~pid << 3) | 2 (CPUCLOCK_SCHED in posix-timers.h).
    """
    if _IS_LINUX:
        return clock_gettime((~pid << 3) | 2)
    try:
        times = psutil.Process(pid).cpu_times()
    except psutil.Error as error:
        raise _os_error(errno.ESRCH) from error
    return times.user + times.system


def process_memory_bytes(pid: int) -> int:
    """Return the proportional set size of a process, else its resident set size; raises OSError."""
    if kilobytes := _proc_field(f"{pid}/smaps_rollup", "Pss"):
        return 1024 * int(kilobytes.split()[0])
    try:
        return psutil.Process(pid).memory_info().rss
    except psutil.Error as error:
        raise _os_error(errno.ESRCH) from error


def set_exit_code(code: int) -> None:
    """From an `atexit` handler, where SystemExit has no effect, choose the exit code of the process."""
    library = ctypes.CDLL(None)
    if register := getattr(library, "__cxa_atexit", None):  # it runs once Python has closed all files
        register(library._exit, ctypes.c_void_p(code), None)
    else:
        sys.stdout.flush()
        os._exit(code)


def die_of_signal(number: int) -> NoReturn:
    """End the process as a signal without a handler does. Unlike `signal.signal`, any thread may call it."""
    ctypes.CDLL(None).signal(number, None)  # SIG_DFL
    signal.raise_signal(number)
    os._exit(128 + number)  # the first process of a container ignores such a signal


def detach_descriptors() -> None:
    """Give a forked process on Linux its own position in each open file, and none of its parent's sockets."""
    for path in list(Path("/proc/self/fd").iterdir()):
        if (descriptor := int(path.name)) > 2 and (path.is_file() or path.is_socket()):
            with (path if path.is_file() else Path(os.devnull)).open("rb", buffering=0) as own:
                own.seek(os.lseek(descriptor, 0, os.SEEK_CUR) if path.is_file() else 0)
                os.dup2(own.fileno(), descriptor)


def return_free_memory() -> None:
    """Give freed memory back to the system: glibc keeps all that lies below a block in use."""
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        trim(0)


def keep_free_memory() -> None:
    """Let glibc keep up to 64 MB of freed memory, so that a step does not fault its pages in again.

    These are the limits that glibc reaches by itself once it has freed a block of 32 MB.
    """
    with suppress(OSError):
        _call_linux("mallopt", _M_MMAP_THRESHOLD, _MAX_HEAP_BLOCK_BYTES)
        _call_linux("mallopt", _M_TRIM_THRESHOLD, 2 * _MAX_HEAP_BLOCK_BYTES)


def _call_linux(name: str, *arguments: object) -> int:
    """Call a function of the C library that this process runs with; raises OSError."""
    function = getattr(ctypes.CDLL(None, use_errno=True), name, None) if _IS_LINUX else None
    if function is None:
        raise _os_error(errno.ENOSYS)
    if (result := int(function(*arguments))) < 0:
        raise _os_error(ctypes.get_errno())
    return result


def _os_error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


def _proc_field(file: str, name: str) -> str:
    """Return the first value of a line `name: value` in a file of /proc; empty without one."""
    with suppress(OSError):
        for line in (PROC / file).read_text(encoding="utf-8").splitlines():
            key, _, value = line.partition(":")
            if key.strip() == name:
                return value.strip()
    return ""


def _close_at_end(pid: int, descriptor: int) -> None:
    while is_running(pid):
        sleep(LOOK_WALL_S)
    os.close(descriptor)


def is_running(pid: int) -> bool:
    """Say whether a process exists, and has not ended."""
    with suppress(psutil.Error, OSError):
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    try:  # without /proc, psutil finds no process on Linux
        os.kill(pid, 0)
    except OSError as error:
        return isinstance(error, PermissionError)  # it is another user's
    return True


@contextmanager
def batch_scheduling() -> Iterator[None]:
    """Let threads that are started in this context wait for a free core, and not preempt their waker.

    They keep their share of the CPU. Does nothing without Linux's SCHED_BATCH, or under another policy.
    """
    with ExitStack() as stack:
        with suppress(AttributeError, OSError):
            if os.sched_getscheduler(0) == os.SCHED_OTHER:
                os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
                stack.callback(os.sched_setscheduler, 0, os.SCHED_OTHER, os.sched_param(0))
        yield
