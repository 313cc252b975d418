"""Finds the logs of sites in copied folders, checks that they belong together, and reads their lines."""

import sys
from base64 import b64decode
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Annotated

from pydantic import BaseModel, Field, FiniteFloat, ValidationError

from coordinator.results.log.events import Scheduled, sum_by_way
from coordinator.results.sites.log_format import LOG_FORMAT, PROCESS_FILES, SETUP, Header, Trimmed
from coordinator.results.sites.ranks import join_reports, join_samples
from protocol.errors import BadInput
from protocol.host.storage.files import is_file, list_folder, visible_folders
from protocol.host.storage.run_files import EXPERIMENT
from protocol.stored.rank import Rank, read_rank, run_of_rank
from protocol.stored.site import SITE, SITE_LOG
from protocol.stored.version import check_format, refuse_newer
from protocol.wire.messages.from_coordinator import DeviceDied
from protocol.wire.messages.from_device import Done, Failed, Report, Scored, consensus_sample_size

_NOT_MERGED = ("routes", "device_returned", "reset_corrections")
"""Kinds of logged messages for which a run folder has no event."""
_BOM = b"\xef\xbb\xbf"
COPY_AGAIN = "copy the folder from its site again"


class Entry(BaseModel):
    """A line of a log."""

    wall_s: FiniteFloat
    message: Annotated[
        Report | Scored | Scheduled | DeviceDied | Done | Failed | Trimmed, Field(discriminator="kind")
    ]
    sample: str = ""
    stopped: bool = False


class _Kind(BaseModel):
    kind: str


class _AnyEntry(BaseModel):
    message: _Kind


class _AnyHeader(BaseModel):
    format: int


@dataclass
class Process:
    """The log of one process of a device, without its reports."""

    file: Path
    header: Header
    rounds: range = range(0)
    """From its first to its last reported round."""
    end: Done | Failed | None = None
    """None if it was killed, or if it was still running when the file was copied."""
    was_stopped: bool = False
    is_trimmed: bool = False
    scheduled: list[Scheduled] = field(default_factory=list)
    scored: list[Scored] = field(default_factory=list)
    deaths: set[tuple[int, int]] = field(default_factory=set)
    """Device and incarnation of the neighbours that it gave up."""
    contacts: set[int] = field(default_factory=set)
    """The devices of which its reports have a link or values, even if no frame arrived."""
    ranks: Sequence["Process"] = ()
    """The logs that this one joins, if the device has several ranks."""

    def reports(self) -> Iterator[tuple[Report, float, bytes]]:
        """Yield each report with its time and its consensus sample, which may be empty; raises BadInput."""
        started = self.header.started
        sample_bytes = 4 * consensus_sample_size(len(started.pids), started.num_parameters)
        if self.ranks:
            sizes = [one.header.started.num_parameters for one in self.ranks]
            for entries in zip(*(one.reports() for one in self.ranks), strict=False):
                reports, times_s, samples = zip(*entries, strict=True)
                yield join_reports(reports), times_s[0], join_samples(samples, sizes, sample_bytes // 4)
            return
        for number, entry in _entries(self.file):
            if isinstance(entry.message, Report):
                try:
                    sample = b64decode(entry.sample, validate=True)
                except ValueError as error:
                    raise _damaged(self.file, number, "sample: not base64") from error
                if len(sample) not in (0, sample_bytes):
                    raise _damaged(self.file, number, f"sample: {len(sample)} bytes, not {sample_bytes}")
                yield entry.message, entry.wall_s, sample


@dataclass(frozen=True)
class SiteRecord:
    """The folder of one device."""

    folder: Path
    processes: tuple[Process, ...]
    """Oldest first; never empty."""

    @property
    def header(self) -> Header:
        """The header of the newest process."""
        return self.processes[-1].header

    @property
    def setup(self) -> Path:
        """The folder with the experiment."""
        return self.folder / SITE_LOG / SETUP


def is_site(folder: Path) -> bool:
    """Say whether a folder has the log of a device without a coordinator."""
    return (folder / SITE_LOG).is_dir()


def sites_in(folder: Path) -> list[Path]:
    """Return the folder if it is a site's, else the site folders in it; a run folder has none."""
    try:
        if is_site(folder):
            return [folder]
        if (folder / EXPERIMENT).is_file():
            return []
        return [place for place in visible_folders(folder) if is_site(place)]
    except OSError:  # the readers of runs say what is wrong with the folder
        return []


def find_sites(given: Sequence[Path]) -> list[Path]:
    """Return the site folders that are given or lie in a given folder, each once; raises BadInput."""
    found: dict[Path, Path] = {}
    for folder in given:
        if not (sites := sites_in(folder)):
            raise BadInput(f"{folder}: {_why_no_site(folder)}")
        for site in sites:
            found.setdefault(site.resolve(), site)
    return list(found.values())


def _why_no_site(folder: Path) -> str:
    try:
        if not folder.is_dir():
            return "no such folder; name the folders of the sites, or one that contains them"
        if is_file(folder / SITE):
            return f"has no {SITE_LOG}; if its run had a coordinator, name that run folder, else {COPY_AGAIN}"
        if (folder / EXPERIMENT).is_file():
            return "is a run already; only folders of sites without a coordinator are merged"
    except OSError as error:
        return f"cannot be read ({error.strerror})"
    return f"has no {SITE_LOG}; name the folders of the sites, or one that contains them"


def read_sites(folders: Sequence[Path]) -> dict[int, SiteRecord]:
    """Return the sites of one run by device; raises BadInput if the folders do not belong together."""
    sites: dict[int, SiteRecord] = {}
    found = {folder: _read_site(folder) for folder in folders}
    logs = {
        (one.header.started.run_id, one.header.device): one.processes[-1] for one in found.values() if one
    }
    for folder, site in found.items():
        if site is None:
            sys.stderr.write(f"hearsay: {folder}: its log is empty, so it is skipped\n")
            continue
        if rank := read_rank(folder):
            site = SiteRecord(folder, (_with_all_ranks(site, rank, logs),))
            if rank.rank:
                continue
        if sites:
            _check_same_run(next(iter(sites.values())).processes[0], site.processes[0])
        device = site.header.device
        sites[device] = _newer_copy(sites[device], site) if device in sites else site
    if not sites:
        raise BadInput(f"{folders[0]}: no device has started its first round, so there is nothing to merge")
    return dict(sorted(sites.items()))


def _with_all_ranks(site: SiteRecord, rank: Rank, logs: dict[tuple[str, int], Process]) -> Process:
    """Return the log of a device of several ranks, up to the last round that all have; raises BadInput."""
    run_id, device = site.header.started.run_id.removesuffix(run_of_rank("", rank.rank)), site.header.device
    keys = [(run_of_rank(run_id, number), device) for number in range(rank.num_ranks)]
    if missing := [number for number, key in enumerate(keys) if key not in logs]:
        raise BadInput(
            f"{site.folder}: is a part of device {device}; add the folder of its rank {missing[0]}"
        )
    ranks = [logs[key] for key in keys]
    header, ends = ranks[0].header, [one.end for one in ranks if isinstance(one.end, Done)]
    sizes = {
        "num_parameters": rank.num_parameters,
        "payload_bytes": sum(one.header.started.payload_bytes for one in ranks),
    }
    worst = min(ranks, key=lambda one: (isinstance(one.end, Done), one.end is None, not one.was_stopped))
    totals = {
        "warnings": tuple(dict.fromkeys(line for one in ends for line in one.warnings)),
        "lacks_model": any(one.lacks_model for one in ends),
        "large_payload_bytes": sum_by_way(one.large_payload_bytes for one in ends),
    }
    return replace(
        worst,
        header=header.model_copy(update={"started": header.started.model_copy(update=sizes)}),
        rounds=min((one.rounds for one in ranks), key=len),
        end=worst.end.model_copy(update=totals) if isinstance(worst.end, Done) else worst.end,
        ranks=ranks,
    )


def _read_site(folder: Path) -> SiteRecord | None:
    check_format(folder)
    logs = (file for file in list_folder(folder / SITE_LOG) if file.match(PROCESS_FILES))
    files = {file.stem.rpartition("-")[2]: file for file in logs}
    read = (_read_process(files[number]) for number in sorted(filter(str.isdecimal, files), key=int))
    processes = tuple(process for process in read if process)
    for process in processes[1:]:
        _check_same_run(processes[0], process)
        if process.header.device != processes[0].header.device:
            raise BadInput(
                f"{folder}: has logs of devices {processes[0].header.device} and {process.header.device}; "
                "copy each site into a folder of its own"
            )
    return SiteRecord(folder, processes) if processes else None


def _check_same_run(one: Process, other: Process) -> None:
    a, b = one.header, other.header
    both = f"{one.file.parents[1]} and {other.file.parents[1]}"
    if a.started.run_id != b.started.run_id:
        raise BadInput(
            f"{both}: belong to different runs, {a.started.run_id!r} and {b.started.run_id!r}; name the "
            "folders of one run"
        )
    if (a.schema_hash, len(a.started.pids), a.started.num_parameters) != (
        b.schema_hash,
        len(b.started.pids),
        b.started.num_parameters,
    ):
        raise BadInput(f"{both}: have logs of different models or settings; leave one of them out")


def _newer_copy(one: SiteRecord, other: SiteRecord) -> SiteRecord:
    """Return the later of two copies of a site's folder; raises BadInput if neither continues the other."""
    for older, newer in ((other, one), (one, other)):
        files = {process.file.name: process.file for process in newer.processes}
        if all(p.file.name in files and _begins_with(files[p.file.name], p.file) for p in older.processes):
            sys.stderr.write(f"hearsay: {older.folder}: is skipped, since {newer.folder} has all its log\n")
            return newer
    raise BadInput(
        f"{one.folder} and {other.folder}: have different logs of device {one.header.device}; name only one"
    )


def _begins_with(file: Path, beginning: Path) -> bool:
    lines = _lines(file)
    return all(next(lines, (0, b""))[1].startswith(line.rstrip()) for _, line in _lines(beginning))


def _read_process(file: Path) -> Process | None:
    """Check a whole file; None if its process was killed before it had written the header."""
    header = _read_header(file)
    if header is None:
        return None
    process, devices = Process(file, header), range(len(header.started.pids))
    for number, entry in _entries(file):
        match message := entry.message:
            case Report():
                if (message.run_id, message.device) != (header.started.run_id, header.device):
                    raise _damaged(file, number, "a report of another run or device")
                if message.round < process.rounds.stop or not all(n in devices for n in message.links):
                    raise _damaged(file, number, "a round out of order, or an unknown neighbour")
                first = process.rounds.start if process.rounds else message.round
                process.rounds = range(first, message.round + 1)
                process.contacts.update(message.links)
                process.contacts.update(sender for _, sender, _ in message.sources or ())
            case Trimmed():
                process.is_trimmed = True
            case Scheduled():
                process.scheduled.append(message)
            case Scored():
                process.scored.append(message.model_copy(update={"device": header.device}))
            case DeviceDied():
                process.deaths.add((message.device, message.incarnation))
            case Done() | Failed():
                process.end, process.was_stopped = message, entry.stopped
                if isinstance(message, Done) and not process.rounds:  # as when it arrived after the last one
                    process.rounds = range(message.rounds, message.rounds)
    return process


def _read_header(file: Path) -> Header | None:
    for number, line in _lines(file):
        try:
            refuse_newer(file, _AnyHeader.model_validate_json(line).format, newest=LOG_FORMAT)
            header = Header.model_validate_json(line)
        except ValidationError as error:
            if _is_torn(line, error):
                return None
            raise _damaged(file, number, _reason(error)) from error
        started = header.started
        sizes = {len(one) for one in (started.pids, started.addresses, started.num_samples)}
        if len(sizes) > 1 or header.device >= len(started.pids):
            raise _damaged(file, number, "the numbers of devices disagree")
        return header
    return None


def _entries(file: Path) -> Iterator[tuple[int, Entry]]:
    lines = _lines(file)
    next(lines, None)
    for number, line in lines:
        try:
            yield number, Entry.model_validate_json(line)
        except ValidationError as error:
            if not (_is_torn(line, error) or _is_other_kind(line)):
                raise _damaged(file, number, _reason(error)) from error


def _lines(file: Path) -> Iterator[tuple[int, bytes]]:
    """Yield the lines that are not blank, with their numbers; a power failure may leave zeros at the end."""
    try:
        with file.open("rb") as lines:
            for number, line in enumerate(lines, 1):
                if line.removeprefix(_BOM).strip(b"\0 \t\r\n"):
                    yield number, line.removeprefix(_BOM)
    except OSError as error:
        raise BadInput(f"{file}: cannot be read ({error.strerror})") from error


def _is_torn(line: bytes, error: ValidationError) -> bool:
    """Say whether a line is the beginning of a last one that was being written."""
    is_cut = "EOF while parsing" in error.errors()[0]["msg"] or line.endswith(b"\0\0")
    return is_cut and line.startswith(b"{") and not line.endswith(b"\n")


def _is_other_kind(line: bytes) -> bool:
    try:
        return _AnyEntry.model_validate_json(line).message.kind in _NOT_MERGED
    except ValidationError:
        return False


def _reason(error: ValidationError) -> str:
    first = error.errors(include_url=False, include_input=False)[0]
    return f"{'.'.join(map(str, first['loc']))}: {first['msg']}" if first["loc"] else "not a JSON object"


def _damaged(file: Path, number: int, why: str) -> BadInput:
    return BadInput(f"{file}, line {number}: is damaged ({why}); {COPY_AGAIN}")
