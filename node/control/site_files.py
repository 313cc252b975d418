"""The files of a device with a site folder: they are on its own disk first, and then reach any coordinator.

With `runtime.site_files = "local"`, the coordinator gets only the privacy record, and a placeholder of each
checkpoint. It chooses and removes placeholders like checkpoints, and the device follows it. If the
model has personalised tensors, the coordinator gets the model without them, and as a placeholder only the
shared parameters, from which other devices can continue.
"""
# See docs/decisions/sites.md#files-of-remote-devices

import shutil
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic

from node.control.control import REPORT_WALL_S, Control
from node.control.run_files import RemoteFolder, RunFiles, SharedRunFolder
from node.host.run_folder import sees_run_folder
from node.host.site_folder import SiteFolder
from node.host.site_limit import prune
from node.host.turns import pause
from node.site.gate import Gate
from protocol.data.stored import StoredData
from protocol.errors import BadInput, RunError
from protocol.host.notes import say, warn
from protocol.host.storage.files import atomic_file, shared_lock
from protocol.host.storage.run_files import (
    EXPERIMENT,
    checkpoint_file,
    find_checkpoints,
    parameters_file,
    privacy_file,
)
from protocol.stored.personalised import checkpoint_attributes, shared_parameters, without_personalised
from protocol.stored.privacy_spent import read_privacy_spent
from protocol.stored.rank import has_shard
from protocol.stored.site_models import HELD, Held, add_snapshot
from protocol.wire.file_transfer import PLACEHOLDER
from protocol.wire.messages.from_coordinator import Welcome

KEPT_CHECKPOINTS = 2
"""After a power failure at all sites, some may lack the checkpoint that others have just written."""


@contextmanager
def open_run_files(
    control: Control | None, welcome: Welcome, named: Path | None, gate: Gate | None = None
) -> Iterator[RunFiles]:
    """Choose where a device keeps its files; control: its coordinator, if any. named: --folder.

    Raises BadInput for an unusable site folder, and at the end RunError if the model is not in it.
    """
    if control is None:
        local = LocalFiles(welcome, SiteFolder.create(welcome, named), gate)
        yield local
        if local.lacks_model:
            raise RunError(
                f"{local.path}: the model could not be written there; free disk space, and join again, "
                "or copy the folder of a neighbour if the run is over"
            )
        return
    with ExitStack() as stack:
        if sees_run_folder(welcome):
            # A new coordinator starts no second device.
            stack.enter_context(shared_lock(Path(welcome.run_dir) / EXPERIMENT))
            if named is None:
                yield SharedRunFolder(Path(welcome.run_dir))
                return
        remote = stack.enter_context(RemoteFolder.open(control))
        if welcome.experiment.is_evaluation:  # it leaves the site folder as it is
            yield remote
            return
        try:
            files = SiteFiles(control, welcome, SiteFolder.create(welcome, named), remote)
        except BadInput as error:
            if named or welcome.experiment.runtime.site_files == "local":
                raise
            warn(f"{error}; only the coordinator gets the model")
            files = None
        yield files or remote
        if files and files.lacks_model:
            raise RunError(
                f"{files.path}: the model could not be written there; free disk space, and resume the run"
            )


class LocalFiles(RunFiles):
    """A site folder; no file leaves it."""

    def __init__(self, welcome: Welcome, folder: SiteFolder, gate: Gate | None = None) -> None:
        self._experiment, self._device, self._folder = welcome.experiment, welcome.device, folder
        self.path, self.lacks_model = folder.path, True
        self.own_folder = folder.path
        self._gate = gate or Gate()
        if self._gate.policy and self._gate.policy.adopt == "manual":
            self.why_held = 'the site policy has adopt = "manual"'

    def begin(self, data: StoredData | None) -> None:
        """Store experiment, schema and custom components; raises RunError."""
        try:
            self._folder.begin(self._experiment, data)
        except OSError as error:
            raise RunError(f"{self.path}: cannot be written ({error})") from error
        finally:  # on a full disk, this makes room for the next attempt
            prune(self.path, self._experiment.log.max_site_bytes)

    @contextmanager
    def writing(self, name: str, *, is_checkpoint: bool = False) -> Iterator[Path]:
        """Yield a temporary file that is in the site folder afterwards, also after a power failure."""
        file = self.path / name
        file.parent.mkdir(exist_ok=True)
        is_model = name == parameters_file(self._device)
        with atomic_file(file, flushed=True) as draft:
            yield draft
            if is_model and self.why_held:  # first, or a kill could leave the model without its mark
                self._folder.mark_held(Held(reason=self.why_held))
        if is_checkpoint:
            self._add_checkpoint(file)
        elif is_model:
            self._add_model()
        elif name == privacy_file(self._device) and self._gate.record:
            self._gate.record.count("privacy", read_privacy_spent(file))

    def _add_model(self) -> None:
        """Put the final parameters into use if the run is finished, unless they are held back."""
        if self.finished and self.why_held:
            self._folder.mark_held(Held(reason=self.why_held, finished=self.finished))
            say(f"the new model is not in use: {self.why_held}; to use it, run hearsay approve {self.path}")
        elif self.finished:
            add_snapshot(self.path, self.path, self._folder.site, self.finished)
            prune(self.path, self._experiment.log.max_site_bytes)
        if not self.why_held:
            (self.path / HELD).unlink(missing_ok=True)  # of this run before it got more rounds
        self.lacks_model = False
        what = "a shard of the model" if has_shard(self.path) else "the model"
        if self._gate.record:
            say(f"the record of what has left this site is in {self._gate.record.folder}")
        say(f"{what} of device {self._device} is in {self.path}")

    @contextmanager
    def reading(self, name: str) -> Iterator[Path]:
        """Yield the path of the file itself."""
        yield self.path / name

    def _add_checkpoint(self, file: Path) -> None:
        self._keep_only(sorted(self._saved())[-KEPT_CHECKPOINTS:])

    def _keep_only(self, kept: Iterable[int]) -> None:
        for rounds in set(self._saved()).difference(kept):
            with suppress(OSError):
                self._checkpoint(rounds).unlink()

    def _saved(self) -> list[int]:
        return find_checkpoints(self.path).get(self._device, [])

    def _checkpoint(self, rounds: int) -> Path:
        return checkpoint_file(self.path, self._device, rounds)


class SiteFiles(LocalFiles):
    """A site folder, and what the coordinator gets of it."""

    def __init__(self, control: Control, welcome: Welcome, folder: SiteFolder, remote: RemoteFolder) -> None:
        super().__init__(welcome, folder, control.gate)
        self._control, self.remote = control, remote
        self.mirror = remote if welcome.experiment.runtime.site_files != "local" else None
        self._privacy = privacy_file(welcome.device)
        self._has_compared_privacy = False
        self._newest = 0
        """Rounds of the last checkpoint that this process has written."""
        self._announced = set[int]()
        """Rounds of the checkpoints whose placeholders the coordinator may have, and so may resume from."""

    def begin(self, data: StoredData | None) -> None:
        """Store experiment, schema and custom components; raises RunError."""
        super().begin(data)
        self._announced = {rounds for rounds in self._saved() if self._stays(self._checkpoint(rounds))}

    def _stays(self, checkpoint: Path) -> bool:
        """Return whether a checkpoint stays on the device; at most its shared parameters are then sent."""
        return not self.mirror or self.keeps_personalised or checkpoint_attributes(checkpoint) is not None

    @contextmanager
    def writing(self, name: str, *, is_checkpoint: bool = False) -> Iterator[Path]:
        """Yield a temporary file that is in the site folder afterwards, and then upload it."""
        with super().writing(name, is_checkpoint=is_checkpoint) as draft:
            yield draft
        if name == self._privacy and self.mirror:
            # The run can be resumed from the coordinator's folder alone, which must know of every step.
            self.remote.send(name, (self.path / name).open("rb"), waits=True)
            return
        try:
            self._upload(name, is_checkpoint=is_checkpoint)
        except OSError as error:
            warn(f"{name}: did not reach the coordinator ({error})")

    @contextmanager
    def writing_to_mirror(self, name: str) -> Iterator[Path]:
        """Yield a temporary file for the model, and upload it."""
        with TemporaryDirectory(prefix="hearsay-") as folder:
            draft = Path(folder) / "draft"
            yield draft
            self.remote.send(name, draft.open("rb"), waits=True, attend=partial(self._try_disk, name, draft))

    def _try_disk(self, name: str, model: Path) -> None:
        """Store the model if the disk has room again, since an absent coordinator may never return."""
        if self.lacks_model and self._control.absent:
            with suppress(OSError), super().writing(name) as draft:
                shutil.copyfile(model, draft)

    def _add_checkpoint(self, file: Path) -> None:
        self._newest = next(rounds for rounds in self._saved() if self._checkpoint(rounds) == file)
        self._keep_only({*self._announced, self._newest})

    def _upload(self, name: str, *, is_checkpoint: bool) -> None:
        remote, file = self.remote, self.path / name
        if self.mirror and self.keeps_personalised and name == parameters_file(self._device):
            remote.send(name, without_personalised(file).copy(), waits=True)
        elif self.mirror and not is_checkpoint:
            remote.send(name, file.open("rb"), waits=True)
        elif not remote.takes_checkpoints:
            return
        elif name == self._privacy or not self._stays(file):
            remote.send(name, file.open("rb"), waits=False)
        elif is_checkpoint:
            self._announce_newest()

    def _announce_newest(self) -> None:
        self.remote.wait()  # the answer to the previous placeholder does not list this one
        self._announced = self._announced | {self._newest}
        name = str(checkpoint_file("", self._device, self._newest))
        content = shared_parameters(self.path / name).copy() if self.mirror else BytesIO(PLACEHOLDER)
        self.remote.send(name, content, waits=False, on_listed=partial(setattr, self, "_announced"))

    @contextmanager
    def reading(self, name: str) -> Iterator[Path]:
        """Yield the path of a file; raises FileNotFoundError for a local checkpoint that is not here."""
        own = self.path / name
        if not self.mirror and (name != self._privacy or self._has_compared_privacy):
            if name != self._privacy and not own.is_file():
                raise FileNotFoundError(own)
            yield own
            return
        if name != self._privacy and own.is_file() and self._stays(own):
            yield own
            return
        # The device may have run on another host meanwhile, so the coordinator's files count.
        with self.remote.reading(name) as copy:
            if name != self._privacy:
                yield copy
                return
            if read_privacy_spent(copy, name).steps > read_privacy_spent(own).steps:
                try:
                    with atomic_file(own, flushed=True) as draft:
                        draft.write_bytes(copy.read_bytes())
                except OSError as error:
                    raise RunError(f"{own}: cannot be written ({error.strerror})") from error
        self._has_compared_privacy = True
        yield own

    def withdraw_checkpoint(self, name: str) -> bool:
        """Invalidate the coordinator's placeholder of a checkpoint, and return whether that worked."""
        if not self.mirror:
            with suppress(OSError):
                self.remote.send(name, BytesIO(b"damaged"), waits=True)
                return True
        return False

    def finish(self) -> None:
        """With local files, wait a limited time for a coordinator, and tell it what it has missed."""
        if self.mirror:
            return
        control, end_s = self._control, monotonic() + self._experiment.runtime.liveness_wall_s
        if control.absent:
            say(f"waiting up to {self._experiment.runtime.liveness_wall_s:g} s for the coordinator to return")
        while control.keeps_waiting() and control.absent and monotonic() < end_s:
            pause(REPORT_WALL_S)
        control.grace_s = 0.0
        if control.absent:
            say("there is no coordinator, so its log lacks the last rounds")
            return
        try:
            if self._newest and self._newest not in self._announced:
                self._announce_newest()
            if (self.path / self._privacy).is_file():
                self.remote.send(self._privacy, (self.path / self._privacy).open("rb"), waits=True)
            self.remote.wait()
        except OSError as error:
            say(f"the last records did not reach the coordinator ({error})")
        else:
            self._keep_only({*self._announced, self._newest})
