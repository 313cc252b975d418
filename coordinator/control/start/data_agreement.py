"""How devices agree on the encoding of their data, and keep to the data with which the run began."""
# See docs/decisions/data.md#agreement-on-a-schema

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

from protocol.components.loader import short
from protocol.data.class_weights import with_balanced_weights
from protocol.data.columns import ColumnCounts, require_same_names
from protocol.data.header import Header, check_ignored
from protocol.data.private import agreed_schema
from protocol.data.schema import DataSummary, Schema
from protocol.data.schema_fit import check_fit
from protocol.data.stored import StoredData
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.base.site_files import is_per_device, of_device
from protocol.experiment.experiment import Experiment
from protocol.stored.evaluated_run import evaluated_data
from protocol.stored.fixed_schema import fixed_schema
from protocol.wire.messages.from_device import DataRead

MAX_SUSPECTS = 16
"""Sites that are left out in turn to find the one whose data prevent an agreement, the latest first."""


class SiteRefused(BadInput):
    """The data of one device do not fit the schema; the others can go on without it."""


@dataclass(frozen=True)
class NewData:
    """Data of a device that fit the schema, which was fixed without them."""

    fingerprint: str
    warnings: tuple[str, ...]
    replaces: bool
    """Whether the device had other data in this run."""


@dataclass
class DataAgreement:
    """The data of one run, as far as its devices have told of them."""

    experiment: Experiment
    agreed: StoredData | None = None
    """None until enough summaries are there; a run that continues has it from its folder."""
    admitted: dict[int, NewData] = field(default_factory=dict)
    """New data of devices that take part with them, until the event log has it."""
    spares_others: bool = False
    """Whether data that prevent an agreement refuse one site, rather than the run."""
    refused: dict[int, str] = field(default_factory=dict)
    """Sites that `add` has refused for that reason, until they are told why."""
    _offered: dict[int, NewData] = field(default_factory=dict)
    """New data of devices that do not take part yet."""
    _headers: dict[int, Header] = field(default_factory=dict)
    _unanswered: set[int] = field(default_factory=set)
    """Devices that wait until their headers are accepted."""
    _summaries: dict[int, DataSummary] = field(default_factory=dict)
    _pieces: dict[int, dict[int, tuple[ColumnCounts, ...]]] = field(default_factory=dict)
    """Columns of incomplete summaries, by device and piece."""
    _common: dict[int, str] = field(default_factory=dict)
    """Fingerprints of devices with common data; only those get ready before the agreement."""

    def __post_init__(self) -> None:
        """Note whether the run has begun before; raises BadInput for a given schema that is not valid."""
        self.has_begun = self.agreed is not None
        self._given = None if self.has_begun else fixed_schema(self.experiment)
        self.evaluated = evaluated_data(self.experiment) if self.experiment.is_evaluation else None
        if self.evaluated:
            self._given = self.evaluated.encoding

    @property
    def schema(self) -> Schema | None:
        """The schema, if it is agreed or given."""
        return self.agreed.encoding if self.agreed else self._given

    @property
    def start_schema(self) -> Schema | None:
        """The schema that devices need before they read a table: one of a dictionary, or for common data."""
        experiment = self.experiment
        if self.schema and self.schema.dictionary:
            return self.schema
        if (experiment.model.start_from or experiment.data.schema_from) and not experiment.has_site_data:
            return self.schema if self.has_begun else self._given
        return None

    def add_header(self, device: int, header: Header) -> list[int]:
        """Take a device's column names, and return the devices that may send values now. Raises BadInput."""
        if self.agreed or self.has_begun:
            return [device]
        self.withdraw(device)
        self._headers[device] = header
        self._unanswered.add(device)
        if not self.experiment.can_start_with(self._headers):
            return []
        if not self._have_same_common_table():
            return []
        check_ignored(self._headers.values(), are_all=not self.experiment.has_late_devices)
        try:
            self._compare_headers(self._headers)
        except BadInput as error:
            if not self.spares_others:
                raise
            self.refused[_find_misfit(self._headers, self._compare_headers)] = str(error)
            return []
        accepted = sorted(self._unanswered)
        self._unanswered.clear()
        return accepted

    def _have_same_common_table(self) -> bool:
        """Return False after refusing the sites whose common table differs, or raise BadInput for them."""
        first = next(iter(self._headers)) if self.experiment.has_late_devices else 0
        expected = self._headers[first].common_fingerprint
        others = sorted(one for one, header in self._headers.items() if header.common_fingerprint != expected)
        for device in others:
            error = _different_data(self.experiment, device)
            if not self.spares_others:
                raise error
            self.refused[device] = str(error)
        return not others

    def _compare_headers(self, headers: dict[int, Header]) -> None:
        """Raise BadInput if a device has a column that others lack, and would send its values in vain."""
        if self._given is None:
            names = {device: header.features for device, header in headers.items() if header.features}
            require_same_names(names, self.experiment.data.file)

    def add(self, device: int, read: DataRead) -> list[int]:
        """Take a summary, or a piece of it; return the devices that get the schema now. Raises BadInput."""
        self._pieces.setdefault(device, {})[read.pieces_left] = read.summary.columns
        if read.pieces_left:
            return []
        columns = tuple(one for piece in self._pieces.pop(device).values() for one in piece)
        summary = read.summary.model_copy(update={"columns": columns})
        if self.spares_others and self.agreed and not (self.has_begun or self.agreed.is_local):
            self._common.pop(device, None)
            if not self._common:  # only this site had them, so its new data replace them
                self.agreed = None
        if self.agreed is not None:
            self._offer(device, summary, self.agreed)
            self.check(device, summary.fingerprint)
            return [device] if summary.is_local else []
        if self.has_begun:  # a new coordinator, in a folder without data.json
            if summary.is_local:
                raise BadInput(f"device {device} cannot rejoin: data.json is missing from the run folder")
            return []
        if self._given is not None:
            self._fit(device, summary, self._given)
        self._summaries.pop(device, None)  # keeps the order of arrival
        self._summaries[device] = summary
        if not summary.is_local:
            self._common[device] = summary.fingerprint
        self._refuse_both_kinds()
        if summary.is_local and not self.experiment.can_start_with(self._summaries):
            return []
        summaries = dict(sorted(self._summaries.items()))
        try:
            schema = self._schema_of(summaries)
        except BadInput as error:
            if not self.spares_others:
                raise
            self.refused[_find_misfit(self._summaries, self._schema_of)] = str(error)
            return []
        self._summaries.clear()
        everyone = range(self.experiment.devices) if summary.is_local else summaries
        self.agreed = StoredData(
            is_local=summary.is_local,
            fingerprints=tuple(summaries[one].fingerprint if one in summaries else "" for one in everyone),
            encoding=schema,
            common_test=summary.common_test,
        )
        for other, fingerprint in self._common.items():
            try:
                self.check(other, fingerprint)
            except BadInput as error:
                if not self.spares_others:
                    raise
                self.refused[other] = str(error)
        return list(summaries) if summary.is_local else []

    def withdraw(self, device: int) -> None:
        """Forget what a device has told of its data; a schema that other devices have stays."""
        for told in (self._summaries, self._pieces, self._common, self._offered, self._headers):
            told.pop(device, None)
        self._unanswered.discard(device)

    def _schema_of(self, summaries: dict[int, DataSummary]) -> Schema:
        """Return the schema for the first devices; it expects as many samples of each later one."""
        experiment, devices, ones = self.experiment, list(summaries), list(summaries.values())
        if self._given is None or len({one.common_test for one in ones}) > 1:  # which `agree` refuses
            schema = agreed_schema(ones, experiment, devices)
            warnings = list(schema.warnings)
        else:
            schema = self._given
            warnings = [line for device in devices for line in self._fit(device, summaries[device], schema)]
            warnings += schema.warnings
        schema = with_balanced_weights(schema, ones, experiment)
        num_train = sum(one.num_train for one in ones)
        if ones[0].is_local:
            num_train = num_train * experiment.devices // len(ones)
        return schema.model_copy(update={"num_train": num_train, "warnings": tuple(warnings)})

    def _offer(self, device: int, summary: DataSummary, agreed: StoredData) -> None:
        """Accept the data of a late device, or new rows if they are allowed; raises SiteRefused."""
        self._offered.pop(device, None)
        data, before = self.experiment.data, agreed.fingerprint(device)
        replaces = bool(before) and self.has_begun
        may_differ = data.allow_new_rows if before else self.experiment.has_late_devices
        may_differ |= self.spares_others and not self.has_begun  # no round has used its earlier data
        if not (may_differ and agreed.is_local and summary.is_local) or summary.fingerprint == before:
            return
        if agreed.common_test and summary.common_test != agreed.common_test:
            raise SiteRefused(
                f"data.test_file = {data.test_file}: device {device} has different data from the rest of "
                "the run; use the same file on all devices"
            )
        warnings = self._fit(device, summary, agreed.encoding)
        if replaces and not (data.test_file or data.test or is_custom(data.kind)):
            warnings += (
                f"device {device}: its test set is resampled and may contain rows that it has trained on; "
                "set data.test_file to keep the test set separate",
            )
        if before and not self.has_begun and self._given is None and not self.experiment.hides_statistics:
            warnings += (
                f"device {device}: the scaling and the classes come from its earlier rows; to use only "
                "the present ones, start the run again",
            )
        self._offered[device] = NewData(summary.fingerprint, warnings, replaces=replaces)

    def _fit(self, device: int, summary: DataSummary, schema: Schema) -> tuple[str, ...]:
        try:
            warnings = check_fit(summary, schema, self.experiment.data)
        except BadInput as error:
            reason = f"{_setting(self.experiment, device)}: device {device}: {error}"
            if schema is self._given and not self.experiment.data.schema_from:
                reason += " (model.start_from fixes the columns and classes; remove it to change them)"
            raise SiteRefused(reason) from error
        return tuple(f"device {device}: {line}" for line in (*summary.warnings, *warnings))

    def admit(self, device: int) -> None:
        """Note that a device takes part; new data that it has offered are the run's from now on."""
        if self.agreed is not None and (new := self._offered.pop(device, None)):
            fingerprints = [self.agreed.fingerprint(one) for one in range(self.experiment.devices)]
            fingerprints[device], self.admitted[device] = new.fingerprint, new
            self.agreed = self.agreed.model_copy(update={"fingerprints": tuple(fingerprints)})

    def check(self, device: int, fingerprint: str) -> None:
        """Raise BadInput if a device has other data than agreed: now, or in `add` once that is known."""
        if self.agreed is None:
            self._common[device] = fingerprint
            self._refuse_both_kinds()
        elif device in self._offered and fingerprint == self._offered[device].fingerprint:
            return
        elif fingerprint != self.agreed.fingerprint(device):
            if self.has_begun or self.agreed.is_local:
                raise changed_data(self.experiment, device)
            raise _different_data(self.experiment, device)
        elif not self.agreed.is_local:
            self._common[device] = fingerprint

    def _refuse_both_kinds(self) -> None:
        if self._common and any(one.is_local for one in self._summaries.values()):
            device = min(self._common)
            raise BadInput(
                f"{_setting(self.experiment, device)}: device {device} has shared data, but other devices "
                "have their own; use the same function on all hosts"
            )


def _find_misfit[Told](told: dict[int, Told], compare: Callable[[dict[int, Told]], object]) -> int:
    """Return the latest site without which the others agree; if there is none, the latest of all.

    Args:
        told: What each site has sent, in the order of arrival.
        compare: Raises BadInput if some sites do not agree.
    """
    suspects = list(reversed(told))[:MAX_SUSPECTS]
    if len(suspects) > 1:
        for suspect in suspects:
            with suppress(BadInput):
                compare({device: told[device] for device in sorted(told) if device != suspect})
                return suspect
    return suspects[0]


def _different_data(experiment: Experiment, device: int) -> BadInput:
    """Return the error for a device whose common data are not those of the others."""
    first = "the first device" if experiment.has_late_devices else "devices 0"
    remedy = "use the same data on all hosts, or write {device} in data.file if each device has its own"
    if is_custom(experiment.data.kind):
        remedy = (
            "seed the function with its parameter `seed`, or add the parameter `device` if each device has "
            "its own data"
        )
    return BadInput(f"{_setting(experiment, device)}: {first} and {device} have different data; {remedy}")


def changed_data(experiment: Experiment, device: int) -> BadInput:
    """Return the error for a device whose data are not those with which the run began."""
    may_allow = is_per_device(experiment.data.file) and not experiment.data.allow_new_rows
    return BadInput(
        f"{_setting(experiment, device)}: the data of device {device} have changed since the run began; "
        "restore them, or start a run in a new folder"
        + ", in which data.allow_new_rows = true would permit this" * may_allow
        + "; a site also needs its own folder, which has the key of their hash" * experiment.hides_statistics
    )


def _setting(experiment: Experiment, device: int) -> str:
    """Return the settings that name the data of a device."""
    data = experiment.data
    files = {"data.file": data.file, "data.test_file": data.test_file}
    named = [f"{key} = {of_device(file, device)}" for key, file in files.items() if file]
    return ", ".join(named) or f"data.kind = {short(data.kind)}"
