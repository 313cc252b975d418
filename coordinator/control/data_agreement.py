"""How devices agree on the encoding of their data, and keep to the data with which the run began."""

from dataclasses import dataclass, field

from protocol.data.columns import ColumnCounts
from protocol.data.schema import DataSummary, agree
from protocol.data.stored import StoredData
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.own_part import is_own
from protocol.experiment.site_files import of_device
from protocol.host.own_code import short
from protocol.wire.messages import DataRead


@dataclass
class DataAgreement:
    """The data of one run, as far as its devices have told of them."""

    experiment: Experiment
    agreed: StoredData | None = None
    """None until all summaries are there; a run that continues has it from its folder."""
    _summaries: dict[int, DataSummary] = field(default_factory=dict)
    _pieces: dict[int, dict[int, tuple[ColumnCounts, ...]]] = field(default_factory=dict)
    """Columns of incomplete summaries, by device and piece."""
    _common: dict[int, str] = field(default_factory=dict)
    """Fingerprints of devices that got ready before the agreement, which only those with common data do."""

    def __post_init__(self) -> None:
        """Note whether the run has begun before."""
        self.has_begun = self.agreed is not None

    def add(self, device: int, read: DataRead) -> list[int]:
        """Take a summary, or a piece of it; return the devices that get the schema now. Raises BadInput."""
        self._pieces.setdefault(device, {})[read.pieces_left] = read.summary.columns
        if read.pieces_left:
            return []
        columns = tuple(one for piece in self._pieces.pop(device).values() for one in piece)
        summary = read.summary.model_copy(update={"columns": columns})
        if self.agreed is not None:
            self.check(device, summary.fingerprint)
            return [device] if summary.is_local else []
        if self.has_begun:  # a new coordinator, in a folder without data.json
            if summary.is_local:
                raise BadInput(f"device {device} cannot return: the run folder has lost its data.json")
            return []
        self._summaries[device] = summary
        if not summary.is_local:
            self._common[device] = summary.fingerprint
        self._refuse_both_kinds()
        if summary.is_local and len(self._summaries) < self.experiment.devices:
            return []
        devices = sorted(self._summaries)
        summaries = [self._summaries.pop(one) for one in devices]
        self.agreed = StoredData(
            is_local=summary.is_local,
            fingerprints=tuple(one.fingerprint for one in summaries),
            encoding=agree(summaries, self.experiment.data, is_private=self.experiment.privacy.is_on),
        )
        for other, fingerprint in self._common.items():
            self.check(other, fingerprint)
        return devices if summary.is_local else []

    def check(self, device: int, fingerprint: str) -> None:
        """Raise BadInput if a device has other data than agreed: now, or in `add` once that is known."""
        if self.agreed is None:
            self._common[device] = fingerprint
            self._refuse_both_kinds()
        elif fingerprint != self.agreed.fingerprint(device):
            if self.has_begun or self.agreed.is_local:
                raise changed_data(self.experiment, device)
            is_function = is_own(self.experiment.data.kind)
            raise BadInput(
                f"{_setting(self.experiment, device)}: devices 0 and {device} have different data; "
                + (
                    "seed the function with its parameter `seed`, or name `device` if each has its own"
                    if is_function
                    else "give all hosts the same, or write {device} in data.file if each has its own"
                )
            )

    def _refuse_both_kinds(self) -> None:
        if self._common and any(one.is_local for one in self._summaries.values()):
            device = min(self._common)
            raise BadInput(
                f"{_setting(self.experiment, device)}: device {device} has common data, and others their "
                f"own; give all hosts the same function"
            )


def changed_data(experiment: Experiment, device: int) -> BadInput:
    """Return the error for a device whose data are not those with which the run began."""
    return BadInput(
        f"{_setting(experiment, device)}: what device {device} reads differs from the data with which the "
        f"run began; restore those, or start a run in a new folder"
    )


def _setting(experiment: Experiment, device: int) -> str:
    """Return the settings that name the data of a device."""
    data = experiment.data
    files = {"data.file": data.file, "data.test_file": data.test_file}
    named = [f"{key} = {of_device(file, device)}" for key, file in files.items() if file]
    return ", ".join(named) or f"data.kind = {short(data.kind)}"
