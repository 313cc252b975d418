"""What all readers of one trace share."""

from dataclasses import dataclass, field

from protocol.errors import BadInput
from protocol.host.notes import note

READER = 3
"""Version of the readers in a run's record. Release 0.3 has 1, which it did not record."""
FIRST_WITH_HEIGHTS = 3
"""The first version that reads heights in tables."""


@dataclass(frozen=True)
class Reading:
    """The settings with which a trace is read, and the warnings that this causes."""

    source: str
    """Setting and file, with which messages begin."""
    date_format: str = ""
    reader: int = READER
    warnings: list[str] = field(default_factory=list)
    doubts_of_length: list[str] = field(default_factory=list)
    """Those warnings that may explain why a trace is too short for a run."""

    @property
    def is_former(self) -> bool:
        """Whether the trace is of a run of release 0.3, which read only columns, and numbers as seconds."""
        return self.reader == 1

    def warn(self, what: str) -> None:
        """Add a warning."""
        self.warnings.append(f"{self.source}: {what}")

    def warn_of_former(self, what: str) -> None:
        """Warn that a stored run continues with a reading that is wrong; its log has its warnings already."""
        note(
            f"warning: {self.source}: its run began with Hearsay 0.3 and still {what}; start a new run with "
            "the original file"
        )

    def error(self, line: int, what: str) -> BadInput:
        """Return the error for a line."""
        return BadInput(f"{self.source}: line {line}: {what}")
