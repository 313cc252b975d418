"""What the earlier processes of a device have left in its site folder."""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from pydantic import ValidationError

from coordinator.results.history.energy_totals import joules_of
from coordinator.results.sites.log_format import PROCESS_FILES, Header, Trimmed
from coordinator.results.sites.reader import Entry
from node.host.site_folder import SiteFolder
from protocol.errors import BadInput
from protocol.host.storage.checksums import intact_checkpoints
from protocol.host.storage.run_files import find_checkpoints
from protocol.stored.site import SITE_LOG, read_site
from protocol.wire.messages.from_device import Done, Report


@dataclass
class Past:
    """The past of a device in one run."""

    num_processes: int = 0
    saved_rounds: int = 0
    """Rounds of the newest checkpoint."""
    spent_j: float = 0.0
    fingerprint: str = ""
    """Hash of the data that the last process has read."""
    done: Done | None = None
    """The end of the last process; None if it failed or was killed."""

    @property
    def ended_alone(self) -> bool:
        """Whether the last process had no exchange near the end of the run."""
        return self.done is not None and self.done.alone_after is not None

    @classmethod
    def read(cls, folder: SiteFolder) -> "Past":
        """Read the site's log; a damaged line does not keep the device from its run. Raises BadInput."""
        past = cls()
        if read_site(folder.path) == folder.site:
            saved = find_checkpoints(folder.path).get(folder.site.device, [])
            past.saved_rounds = max(intact_checkpoints(folder.path, folder.site.device, saved), default=0)
            files = (folder.path / SITE_LOG).glob(PROCESS_FILES)
            for file in sorted(files, key=lambda file: (len(file.name), file.name)):
                try:
                    past._add(file)
                except OSError as error:
                    raise BadInput(f"{file}: cannot be read ({error.strerror})") from error
        return past

    def _add(self, file: Path) -> None:
        self.num_processes, self.done = self.num_processes + 1, None
        with file.open("rb") as lines:
            with suppress(ValidationError):
                self.fingerprint = Header.model_validate_json(lines.readline()).fingerprint
            for line in lines:
                with suppress(ValidationError):
                    message = Entry.model_validate_json(line).message
                    if isinstance(message, Report):
                        self.spent_j += joules_of(message)
                    elif isinstance(message, Trimmed):
                        self.spent_j += message.joules
                    elif isinstance(message, Done):
                        self.done = message
