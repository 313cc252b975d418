"""Writes and reads files in the run folder for devices that do not see it, such as those on other hosts."""

import json

# See docs/decisions/sites.md#files-of-remote-devices
import os
import re
from collections.abc import Generator, Sequence
from contextlib import suppress
from pathlib import Path

from coordinator.control.member import Member
from coordinator.control.roster import Roster
from coordinator.results.folder.run_folder import find_run_id, has_run
from protocol.data.stored import read_schema
from protocol.errors import BadInput, FrameError, HearsayError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.stages import last_stage
from protocol.host.notes import note
from protocol.host.storage.checksums import is_intact
from protocol.host.storage.files import atomic_file
from protocol.host.storage.run_files import (
    CHECKPOINTS,
    PRIVACY,
    SAMPLE,
    find_checkpoints,
    parameters_file,
    privacy_file,
)
from protocol.stored.earlier_run import start_files
from protocol.stored.personalised import (
    PERSONALISED,
    STATE,
    personalised_tensors,
    require_personalised,
    shared_parameters,
    withheld_tensors,
)
from protocol.stored.privacy_spent import read_privacy_spent
from protocol.stored.reading import stored_experiment
from protocol.stored.tensor_file import Excerpt, TensorFile
from protocol.wire.file_transfer import (
    DEVICE_ID_BYTES,
    PIECE_BYTES,
    PLACEHOLDER,
    START_FROM,
    TEACHER,
    ListedCheckpoints,
    PieceDone,
    ReadPiece,
    StartFiles,
    TeacherFiles,
    WritePiece,
    file_request,
)
from protocol.wire.frame import PARAMETER_BYTES
from protocol.wire.messages.base import pack

SAMPLE_BYTES = 2**20
"""Largest text that shows what a model does."""
PRIVACY_BYTES = 2**16
"""Room for several hundred changes of the sampling rate."""
OTHER_BYTES = 16 * 2**20
"""What files may contain besides numbers of parameters: names, settings, random states."""
MAX_COPIES = 256
"""Vectors as long as the parameters in a checkpoint; L-BFGS, which keeps the most, has 200."""
MAX_REQUEST_BYTES = 4096


class FileServer:
    """Answers the requests of devices, a piece at a time, so that reports never wait long."""

    def __init__(self, folder: Path, roster: Roster) -> None:
        self._folder = folder
        self._roster = roster
        self._drafts: dict[int, tuple[bytes, Generator[bool, bytes]]] = {}
        """For each device: connection and writer of its unfinished file."""
        self.written_s = float("-inf")
        """When the last piece was written."""

    def answer(self, peer: bytes, parts: Sequence[bytes], now_s: float) -> list[bytes]:
        """Carry out a request; return the parts of the answer."""
        member = self._roster.member(peer[:DEVICE_ID_BYTES])
        if member is None:
            return [pack(PieceDone(is_known=False)), b""]
        try:
            if len(parts) != 2 or len(parts[0]) > MAX_REQUEST_BYTES:
                raise FrameError("the request is too long, or lacks its chunk")
            request = file_request(parts[0])
            if isinstance(request, ReadPiece) and request.file.startswith((START_FROM, TEACHER)):
                return self._read_earlier(member.device, request)  # before the device is ready
            if self._roster.was_only_silent(member):  # this connection may be back before that of its reports
                return [pack(PieceDone(is_known=False)), b""]
            if not member.active or member.ready is None:
                raise FrameError("this device has no files to exchange")
            member.last_heard_s = now_s
            if isinstance(request, ReadPiece):
                return self._read(member.device, request)
            self._write(member, peer, request, parts[1])
            self.written_s = now_s
            return [pack(PieceDone()), b""]
        except (BadInput, FrameError, OSError, ValueError) as error:  # ValueError: damaged metadata
            if self._drafts.get(member.device, (b"",))[0] == peer:
                self.drop_draft(member.device)
            reason = (isinstance(error, OSError) and error.strerror) or str(error)
            return [pack(PieceDone(error=reason)), b""]

    def drop_draft(self, device: int) -> None:
        """Remove the unfinished file of a device, if there is one."""
        _, writer = self._drafts.pop(device, (b"", None))
        if writer is not None:
            writer.close()

    def close(self) -> None:
        """Remove all unfinished files."""
        for device in list(self._drafts):
            self.drop_draft(device)

    def _read(self, device: int, request: ReadPiece) -> list[bytes]:
        if request.file == privacy_file(device):  # an error would not tell that there is none yet
            return _whole(read_privacy_spent(self._folder / request.file).model_dump_json().encode())
        if request.file == CHECKPOINTS:
            return _whole(
                pack(ListedCheckpoints(rounds=tuple(find_checkpoints(self._folder).get(device, ()))))
            )
        file = self._folder / request.file
        if _is_checkpoint(request.file, device):
            return _piece(Excerpt.whole(file), request.offset)
        resume = self._roster.resumes_at.devices.get(device)
        if resume is None or request.file != resume.parameters:
            raise FrameError(f"device {device} may not read {request.file}")
        if request.offset == 0 and not is_intact(file):
            raise FrameError("the checkpoint is missing or damaged")
        return _piece(shared_parameters(file), request.offset)

    def _read_earlier(self, device: int, request: ReadPiece) -> list[bytes]:
        """Answer with what this device would take of `model.start_from` or `task.teacher` if it saw them."""
        experiment, name = self._roster.experiment, request.file.partition("/")[0]
        offer, files = (offer_teacher if name == TEACHER else offer_start)(experiment, device)
        if request.file == name:
            return _whole(pack(offer))
        for index, file in enumerate(files):
            if request.file == f"{name}/{index}":
                return _piece(model_for(device, file), request.offset)
        raise FrameError(f"device {device} may not read {request.file}")

    def _write(self, member: Member, peer: bytes, request: WritePiece, piece: bytes) -> None:
        begun_by, writer = self._drafts.get(member.device, (b"", None))
        if request.offset == 0:
            self.drop_draft(member.device)
            if request.size > self._max_bytes(member, request.file):
                raise FrameError(
                    f"device {member.device} may not write {request.size} bytes to {request.file}"
                )
            is_checkpoint = _is_checkpoint(request.file, member.device)
            writer = _write_pieces(self._folder / request.file, request.size, is_checkpoint=is_checkpoint)
            next(writer)
            self._drafts[member.device] = peer, writer
        elif writer is None or begun_by != peer:  # late, from a connection that was lost
            raise FrameError(f"{request.file}: the transfer was not started on this connection")
        if writer.send(piece):
            self.drop_draft(member.device)

    def _max_bytes(self, member: Member, file: str) -> int:
        """Return how large a file of this name a device may write; 0: none."""
        if file == privacy_file(member.device):
            return PRIVACY_BYTES
        if self._roster.experiment.runtime.site_files == "local":
            return len(PLACEHOLDER) if _is_checkpoint(file, member.device) else 0
        # The least of all, so that no device can raise its own limit.
        unshared_bytes = min(one.ready.unshared_bytes for one in self._roster.members if one.ready)
        copy_bytes = PARAMETER_BYTES * self._roster.num_parameters + unshared_bytes
        if file == parameters_file(member.device):
            return copy_bytes + OTHER_BYTES
        if _is_checkpoint(file, member.device):
            experiment = self._roster.experiment
            frames = experiment.devices * (experiment.aggregation.staleness_rounds + 2)
            return (MAX_COPIES + frames) * copy_bytes + OTHER_BYTES
        return SAMPLE_BYTES if file == SAMPLE and member.device == 0 else 0


def _whole(content: bytes) -> list[bytes]:
    return [pack(PieceDone(size=len(content))), content]


def _piece(content: Excerpt, offset: int) -> list[bytes]:
    if offset > content.size:
        raise FrameError(f"{content.file.name}: the offset {offset} is beyond its end")
    return [pack(PieceDone(size=content.size)), content.read(offset, PIECE_BYTES)]


def _is_checkpoint(file: str, device: int) -> bool:
    """Say whether a file is one of the checkpoints of a device."""
    return re.fullmatch(rf"{CHECKPOINTS}/device-{device}-[1-9][0-9]{{0,9}}\.safetensors", file) is not None


def _write_pieces(file: Path, size: int, *, is_checkpoint: bool) -> Generator[bool, bytes]:
    """Write a file from the pieces that are sent to this generator; yield whether it is complete.

    Each piece but the last is flushed, since the coordinator would wait long for the disk if it got all of
    them at once. Checkpoints and records of privacy must also survive a power failure.
    """
    file.parent.mkdir(exist_ok=True)
    with (
        atomic_file(file, flushed=is_checkpoint or file.name.endswith(PRIVACY)) as draft,
        draft.open("wb") as output,
    ):
        while output.tell() < size:
            piece = yield False
            if not 0 < len(piece) <= min(PIECE_BYTES, size - output.tell()):
                raise FrameError(f"{file.name}: a chunk has {len(piece)} bytes")
            output.write(piece)
            output.flush()
            if output.tell() < size:
                os.fsync(output.fileno())
    yield True


def offer_start(experiment: Experiment, device: int) -> tuple[StartFiles, list[Path]]:
    """Return the offer of `model.start_from`, and its files."""
    place, files = experiment.model.start_from, {}
    with suppress(BadInput):  # the device then looks in its earlier site folders
        files = start_files(place, device, tell=_warn) if place else {}
    return StartFiles(run_id=_run_id(place), weights=tuple(files.values())), list(files)


def offer_teacher(experiment: Experiment, device: int) -> tuple[TeacherFiles, list[Path]]:
    """Return the offer of `task.teacher`, and the files with its parameters."""
    place = experiment.task.teacher if experiment.task.kind == "distillation" else ""
    with suppress(BadInput):
        if place:
            file, *_ = files = start_files(place, device, "task.teacher", _warn)
            require_personalised(file, TensorFile.read(file).metadata)  # else the site takes its own
            stored, schema = stored_experiment(file.parent), read_schema(file.parent)
            offer = TeacherFiles(
                run_id=_run_id(place), experiment=stored, encoding=schema, weights=tuple(files.values())
            )
            return offer, list(files)
    return TeacherFiles(run_id=_run_id(place)), []


def _warn(line: str) -> None:
    note(f"warning: {line}")


def _run_id(place: str) -> str:
    with suppress(HearsayError):
        if place and has_run(earlier := last_stage(Path(place))):
            return find_run_id(earlier)
    return ""


def model_for(device: int, file: Path) -> Excerpt:
    """Return a model without the personalised tensors of another device.

    A checkpoint or any other file that is named by mistake yields no content, so the device refuses it.
    """
    try:
        model = TensorFile.read(file)
    except BadInput:
        return Excerpt.whole(file) if file.name == parameters_file(device) else Excerpt(file)
    if model.metadata.get(STATE, "").startswith('{"items"'):
        return model.excerpt((), {})
    # The device does not see the folder, on which this list depends for the files of older releases.
    metadata = {**model.metadata, PERSONALISED: json.dumps(sorted(personalised_tensors(model)))}
    return model.excerpt(model.tensors.keys() - withheld_tensors(model, device), metadata)
