"""What a site must have for exit code 0: its model on its own disk, and an exchange near the end."""

from contextlib import suppress
from math import inf
from pathlib import Path
from time import monotonic

from safetensors import SafetensorError

from node.control.control import SLICE_WALL_S, Control, Terminated
from node.control.local_files import LocalFiles
from node.control.run_files import RunFiles
from node.control.site_files import SiteFiles
from node.control.supervisor import Supervisor
from node.host.turns import pause
from node.learning.model.flat_model import FlatModel
from node.records.outputs import write_parameters
from protocol.errors import EndedAlone, HearsayError
from protocol.host.notes import say
from protocol.wire.messages.from_coordinator import Welcome
from protocol.wire.messages.from_device import Done

RETRY_FACTOR = 20
"""The pause after a failed write in units of its duration, so that a large model keeps no disk busy."""


def limit_upload(control: Supervisor, welcome: Welcome) -> None:
    """Let a site that ends alone wait only briefly for its coordinator, whose run may be over."""
    if isinstance(control, Control):
        control.grace_s = min(control.grace_s, welcome.experiment.runtime.liveness_wall_s)


def lacks_model(files: RunFiles) -> bool:
    """Return whether a device has a site folder, and its final parameters are not in it."""
    return isinstance(files, SiteFiles | LocalFiles) and not files.has_model


def keep_saving(model: FlatModel, welcome: Welcome, files: RunFiles, control: Supervisor, done: Done) -> None:
    """Write the final parameters as soon as the disk takes them; a signal ends the attempts.

    There is a deadline only if the coordinator has a copy, since the model would otherwise be lost.
    """
    limit_s = welcome.experiment.runtime.outage_wall_s if done.parameters else inf
    end_s, next_s = monotonic() + limit_s, 0.0
    until = f"for {limit_s:g} s (runtime.outage_wall_s)" if done.parameters else "until it is stopped"
    say(f"device {done.device} keeps trying to store its model {until}; free disk space for its site folder")
    if isinstance(files, SiteFiles):
        files.uploads = False  # the coordinator has ended
    while (now_s := monotonic()) < end_s and not _is_terminated(control):
        if now_s >= next_s:
            with suppress(OSError, SafetensorError):
                path = write_parameters(model, welcome, files)
                control.send(done.model_copy(update={"parameters": path, "lacks_model": False}))
                return
            next_s = now_s + RETRY_FACTOR * (monotonic() - now_s)
        pause(SLICE_WALL_S)


def _is_terminated(control: Supervisor) -> bool:
    try:
        control.check()
    except HearsayError as error:  # other errors concern the run, which is over
        return isinstance(error, Terminated)
    return False


def require_exchange(done: Done, folder: Path | None) -> None:
    """Raise EndedAlone if the site has had no exchange near the end of the run."""
    if done.alone_after is not None:
        raise EndedAlone(
            f"device {done.device} has exchanged with no neighbour after round {done.alone_after}, so its "
            f"model in {folder} lacks what the others have learned since"
        )
