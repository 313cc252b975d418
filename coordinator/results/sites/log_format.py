"""The files in the folder `site-log` of a site.

`experiment/` has the experiment as a run folder stores it. Each process of the device writes one file
`process-N.jsonl`, so a line that a kill has torn is always the last one of its file. The first line is a
`Header`, and each further line has `wall_s` (seconds since the header, by the clock of this process),
`message`, and for some reports `sample`, their consensus sample in base64. `stopped` marks the end of a
device that the user has stopped.
"""

from typing import Literal

from pydantic import NonNegativeInt

from coordinator.results.log.events import Started
from coordinator.results.models import FrozenWithInf

LOG_FORMAT = 2
SETUP = "experiment"
PROCESS_FILES = "process-*.jsonl"
SAMPLE_BITS = 8
"""The first 2**8 rounds have a consensus sample; after them, half as many whenever the rounds double."""


class Header(FrozenWithInf):
    """One process of a device, at the start of its rounds."""

    kind: Literal["site_log"] = "site_log"
    format: int = LOG_FORMAT
    device: NonNegativeInt
    incarnation: NonNegativeInt
    schema_hash: str
    fingerprint: str
    """Hash of the data that the device has read."""
    num_test: NonNegativeInt
    started: Started
    """The planned network; all other devices are absent in it."""
    repeats_epoch: bool = False
    """Whether it continues a stored epoch, so that any rounds which it repeats come out as before."""


class Trimmed(FrozenWithInf):
    """Stands for reports that `log.max_site_bytes` has removed; an energy budget still counts them."""

    kind: Literal["trimmed"] = "trimmed"
    joules: float


def process_file(number: int) -> str:
    """Return the name of the file of a device's process; they count from 1."""
    return PROCESS_FILES.replace("*", str(number))


def has_sample(round_: int) -> bool:
    """Say whether logs keep the consensus samples of a round: one is ten times as large as a report."""
    return round_ % (1 << max(0, round_.bit_length() - SAMPLE_BITS)) == 0
