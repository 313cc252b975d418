"""Admission by invitation: binds each control message to the device whose key its connection has proven."""
# See docs/decisions/sites.md#invitations

import socket
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import zmq
from pydantic import BaseModel, ValidationError

from coordinator.control.member import OutgoingMessage
from coordinator.control.roster import Roster, RunPhase
from coordinator.results.folder.run_folder import write_whole
from protocol.errors import BadInput, FrameError, RunError
from protocol.host.loss import Loss
from protocol.host.network.connections import Keys, borrowed
from protocol.host.network.invitations import REVOKED, CoordinatorKey
from protocol.host.network.keys import Key
from protocol.wire.file_transfer import DEVICE_ID_BYTES
from protocol.wire.messages.from_coordinator import Stop
from protocol.wire.messages.from_device import FromDevice, Hello, Rejoin

RECORD = "invited.json"
LOST = Loss("its invitation was revoked")
CUT_WALL_S = 1.0
"""Time between a revocation and the end of the device's connections, in which the reason reaches it."""


@dataclass(frozen=True)
class InvitedKeys(Keys):
    """Keys of a control socket that admits invitations. The name of a peer is its public key."""

    file: Path = Path()
    """The coordinator's key file."""

    @classmethod
    def read(cls, file: Path) -> "InvitedKeys":
        """Return the keys in a coordinator's key file; raises BadInput."""
        found = CoordinatorKey.read(file)
        names = {key: key for key in found.admitted.values()}
        keys = cls(found.own, names, refuses_for_good=True, file=file.absolute())
        keys.are_listed.set()
        return keys


class Record(BaseModel):
    """What a run folder says of invitations; it has no secret."""

    file: Path
    """The coordinator's key file, which a resume reads again."""
    admitted: dict[int, Key]
    """Public keys as last applied. A new coordinator finds later revocations by them."""
    written_paths: dict[str, str] = {}
    """The paths of the experiment as its user wrote them, by setting; empty before release 0.6."""

    @classmethod
    def of(cls, folder: Path) -> "Record | None":
        """Return the record of a run; None if it has no invitations. Raises BadInput."""
        try:
            return cls.model_validate_json((folder / RECORD).read_bytes())
        except FileNotFoundError:
            return None
        except (OSError, ValidationError) as error:
            raise BadInput(
                f"{folder / RECORD}: cannot be read; delete it, and continue with hearsay run FILE --out "
                f"{folder} --resume"
            ) from error


class Admission:
    """Follows the coordinator's key file, and checks the senders of control messages against it."""

    def __init__(self, keys: InvitedKeys, roster: Roster, folder: Path) -> None:
        self._keys = keys
        self._roster = roster
        roster.spare_others()
        self._folder = folder
        self._devices: dict[str, int] | None = None
        """Device of each admitted public key; None before the first look at the file."""
        self._version: tuple[int, ...] | None = None
        self._connections: dict[int, tuple[str, object]] = {}
        """Key and remote address of each connection that has sent a message, by file descriptor."""
        self._cut_s = float("inf")

    def sender(self, peer: bytes, part: zmq.Frame, now_s: float) -> int | None:
        """Return the device that sent a message; None if it is revoked, or uses the peer of another one."""
        key, descriptor = str(part.get("User-Id")), int(part.get(zmq.SRCFD))
        with suppress(OSError), borrowed(descriptor) as stream:
            self._connections[descriptor] = key, stream.getpeername()
        device = (self._devices or {}).get(key)
        if device is None:
            self._cut_s = min(self._cut_s, now_s + CUT_WALL_S)
        member = self._roster.member(peer[:DEVICE_ID_BYTES])
        return device if member is None or member.device == device else None

    def bind(self, message: FromDevice, device: int) -> FromDevice:
        """Return a message as that of its proven sender; raises FrameError if it names another device."""
        claimed = message.rank if isinstance(message, Hello) else getattr(message, "device", None)
        if claimed not in (None, device):
            raise FrameError(f"this invitation admits device {device}, not device {claimed}")
        if not isinstance(message, Hello | Rejoin):
            return message
        # The roster knows a restarted device by its host, but an invitation is valid on any host.
        host = next((m.host for m in self._roster.members if m.device == device), f"{message.host}/{device}")
        own = {"rank": device, "world_size": None} if isinstance(message, Hello) else {}
        return message.model_copy(update={"host": host, **own})

    def follow(self, now_s: float) -> list[OutgoingMessage]:
        """Apply changes of the key file; return the messages to send. The first call raises BadInput."""
        if now_s >= self._cut_s:
            self._cut_revoked()
        admitted = self._read_if_changed()
        if admitted is None:
            return []
        stored = None
        if self._devices is None:
            stored = Record.of(self._folder)
            self._devices = {key: device for device, key in stored.admitted.items()} if stored else {}
            self._roster.written_paths = stored.written_paths if stored else {}
        revoked = [device for key, device in self._devices.items() if admitted.get(device) != key]
        self._devices = {key: device for device, key in admitted.items()}
        self._keys.admitted.update({key: key for key in self._devices})
        for key in self._keys.admitted.keys() - self._devices.keys():
            del self._keys.admitted[key]
            self._cut_s = now_s + CUT_WALL_S
        record = Record(file=self._keys.file, admitted=admitted, written_paths=self._roster.written_paths)
        try:
            if record != stored:
                write_whole(self._folder / RECORD, record.model_dump_json(indent=2))
        except RunError as error:
            self._roster.notices.append(str(error))
        return [message for device in revoked for message in self._expel(device)]

    def _read_if_changed(self) -> dict[int, str] | None:
        """Return the admitted keys if the file has changed, and can be used."""
        file = self._keys.file
        try:
            status = file.stat()
            version: tuple[int, ...] = (status.st_ino, status.st_mtime_ns, status.st_size)
        except OSError:
            version = ()
        if version == self._version:
            return None
        self._version = version
        try:
            found = CoordinatorKey.read(file)
            if found.own != self._keys.own:
                raise BadInput(
                    f"{file}: holds a different key from the one this run uses; restore the original file"
                )
        except BadInput as error:
            if self._devices is None:
                raise
            self._roster.notices.append(f"{error}; until this is fixed, the current invitations stay valid")
            return None
        return found.admitted

    def _expel(self, device: int) -> list[OutgoingMessage]:
        member = next((m for m in self._roster.members if m.device == device), None)
        if member is None:
            return []
        if self._roster.phase is RunPhase.GATHERING or not member.active:  # else its loss is shown
            self._roster.notices.append(f"device {device}: {LOST}")
        stop = OutgoingMessage(member.peer, Stop(failure=REVOKED, bad_input=True, is_final=True))
        return [stop, *self._roster.expel(device, LOST)]

    def _cut_revoked(self) -> None:
        self._cut_s = float("inf")
        for descriptor, (key, address) in list(self._connections.items()):
            if key not in self._keys.admitted:
                del self._connections[descriptor]
                with suppress(OSError), borrowed(descriptor) as stream:
                    if stream.getpeername() == address:  # else the descriptor was used again
                        stream.shutdown(socket.SHUT_RDWR)
