"""The secrets of a coordinator, kept in the user's state folder, so that a new one can take its place.

Devices connect again by themselves if a coordinator has the same address and the same keys.
"""
# See docs/decisions/failures.md#coordinator-failover

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from time import monotonic
from typing import ClassVar

import zmq
from pydantic import ConfigDict, ValidationError

from coordinator.control.admission import InvitedKeys
from coordinator.control.interrupt import Interrupt
from coordinator.control.server import admit_devices
from coordinator.launch.fork_server import choose_imports, remove_socket
from coordinator.launch.launcher import SEEN, Prepared
from coordinator.launch.local import LocalProcesses
from coordinator.results.folder.run_folder import find_run_id, has_living_devices
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.host.network.connections import CONNECT_TIMEOUT_MS, Keys, Socket, monitored
from protocol.host.network.invitations import KNOCK
from protocol.host.network.keys import JoinKey, KeyPair, key_file
from protocol.host.network.own_runs import OwnRun, this_process
from protocol.host.storage.user_folders import state_folder
from protocol.radio.packet_errors import PacketErrorTable
from protocol.wire.messages.from_coordinator import GpuAssignment

RECONNECT_WALL_S = 3.0
"""How long devices on other hosts may take to connect again; they try ten times a second."""


class CoordinatorState(OwnRun):
    """What a new coordinator needs to know, and the run folder does not say."""

    model_config = ConfigDict(frozen=True, extra="forbid", hide_input_in_errors=True)

    own_key: KeyPair | None
    packet_errors: tuple[PacketErrorTable, ...]
    gpus: tuple[GpuAssignment, ...]
    worker_size: int = 1
    keepalive_wall_s: int = 0
    relay: str = ""
    """URL of the relay, as devices were given it."""
    fork_socket: str = ""
    """Socket of the fork server, which stays behind if all processes are killed at once."""
    is_gathering: bool = False
    """Whether devices wait for their start. They cannot join another coordinator then, and leave."""

    @contextmanager
    def kept(self, run_id: str) -> Iterator[Callable[[], None]]:
        """Keep the state on the disk until the run ends; yield a function to call when the rounds begin."""

        def write(*, is_gathering: bool) -> bool:
            try:
                state_file(run_id).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                state = self.model_copy(update={"process": this_process(), "is_gathering": is_gathering})
                stack.enter_context(key_file(state, state_file(run_id)))
            except (OSError, BadInput) as error:
                sys.stderr.write(f"hearsay: {error}; if this coordinator dies, no other can take its place\n")
                return False
            return True

        def begin() -> None:
            if is_kept:
                write(is_gathering=False)

        remove_fork_socket(run_id)
        with ExitStack() as stack:
            is_kept = write(is_gathering=self.is_gathering)
            yield begin


def state_file(run_id: str) -> Path:
    """Return the file with the state of a run's coordinator; raises BadInput."""
    return state_folder() / f"{run_id}.json"


def remove_fork_socket(run_id: str) -> None:
    """Remove the socket that the fork server of a killed coordinator has left."""
    if dead := TakeoverLauncher.of(run_id):
        remove_socket(dead.state.fork_socket)


def some_devices_live(path: Path) -> bool:
    """Say whether devices of a run go on without their coordinator; raises BadInput if that lives, too."""
    hold_lock, takeover = has_living_devices(path), TakeoverLauncher.of(find_run_id(path))
    if takeover is None:
        return hold_lock
    return takeover.had_begun and (hold_lock or takeover.hears_devices())


def _hears_more_than_knocks(router: Socket, handshakes: Socket, pause_wall_s: int = 0) -> bool:
    """Say whether a device connects, which it does twice; `hearsay join` knocks before it has started one."""
    deadline, num_connections = monotonic() + RECONNECT_WALL_S + pause_wall_s, 0
    while (left_s := deadline - monotonic()) > 0:
        if router.poll(round(1000 * left_s)):
            num_connections -= router.recv_multipart()[1:] == [KNOCK]
    while handshakes.poll(0):
        handshakes.recv_multipart()
        num_connections += 1
    return num_connections >= 2


@dataclass(frozen=True)
class TakeoverLauncher:
    """Starts no devices: those of a dead coordinator go on."""

    state: CoordinatorState
    starts_devices: ClassVar = False

    @classmethod
    def of(cls, run_id: str) -> "TakeoverLauncher | None":
        """Return the launcher for a run; None if this user has no coordinator to replace."""
        try:
            return cls(CoordinatorState.model_validate_json(state_file(run_id).read_bytes()))
        except OSError, BadInput, ValidationError:
            return None

    @property
    def had_begun(self) -> bool:
        """Whether the dead coordinator had begun the rounds."""
        return not self.state.is_gathering

    def hears_devices(self) -> bool:
        """Listen for devices that hold no lock in the run folder, since they do not see it."""
        if SEEN not in self.state.gpus:  # all devices were started on this host
            return False
        if pause_s := self.state.keepalive_wall_s:
            pause_s += CONNECT_TIMEOUT_MS // 1000  # an attempt may just be failing
            sys.stderr.write(f"hearsay: listening {pause_s} s for running sites (runtime.keepalive_wall_s)\n")
        with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
            if self.state.own_key:
                router.set(zmq.CURVE_SERVER, 1)
                router.set(zmq.CURVE_SECRETKEY, bytes.fromhex(self.state.own_key.secret))
            with monitored(router, zmq.Event.HANDSHAKE_SUCCEEDED) as monitor:
                try:
                    router.set(zmq.IPV6, "[" in self.bind)
                    router.bind(self.bind)
                    if self.state.invitations:
                        return _hears_more_than_knocks(router, monitor, pause_s)
                    return monitor.poll(round(1000 * (RECONNECT_WALL_S + pause_s))) > 0
                except zmq.ZMQError:  # another process uses the address
                    return False

    @property
    def bind(self) -> str:
        """Address at which the coordinator listens for devices."""
        return self.state.url

    @property
    def relay(self) -> str:
        """The relay of the dead coordinator."""
        return self.state.relay

    def keys(self) -> tuple[Keys | None, JoinKey | None]:
        """Return the keys of the dead coordinator; raises BadInput."""
        own, join = self.state.own_key, self.state.join_key
        if file := self.state.invitations:
            keys = InvitedKeys.read(file)
            if keys.own != own:
                raise BadInput(
                    f"{file}: holds a different key from the one this run uses; restore the original file"
                )
            return keys, None
        return admit_devices(own, join) if own and join else (None, None)

    def prepare(self, experiment: Experiment, interrupt: Interrupt) -> Prepared:
        """Return what was prepared for the dead coordinator."""
        return Prepared(self.state.packet_errors, self.state.gpus, self.state.worker_size)

    def launch(
        self, experiment: Experiment, url: str, key: JoinKey | None, logs: Path
    ) -> AbstractContextManager[LocalProcesses]:
        """Take care of the processes on this host."""
        choose_imports(experiment)  # for devices that have to be started again
        return LocalProcesses.launch((), url, key.model_dump_json() if key else "", logs)
