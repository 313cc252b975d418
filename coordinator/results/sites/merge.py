"""Builds an ordinary run folder from the folders of sites that ran without a coordinator."""

import os
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TypeAlias

from pydantic import BaseModel, ValidationError

from coordinator.results.folder.run_folder import REPORT, SUMMARY, RunFolder, write_whole
from coordinator.results.log.event_log import EventLog
from coordinator.results.log.parts import EVENTS, PARTS
from coordinator.results.outcome import read_outcome
from coordinator.results.sites.log_format import PROCESS_FILES
from coordinator.results.sites.ranks import join_shards
from coordinator.results.sites.reader import COPY_AGAIN, SiteRecord, find_sites, read_sites
from coordinator.results.sites.replay import Replay
from coordinator.results.summary.validity import late_warnings
from protocol.data.stored import StoredData, read_data
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.host.storage.files import lock, temporary_path
from protocol.host.storage.run_files import EXPERIMENT, SAMPLE, parameters_file, privacy_file
from protocol.stored.rank import read_rank
from protocol.stored.reading import stored_experiment
from protocol.stored.site import SITE_LOG
from protocol.stored.version import write_format

MERGED = "merged"
"""Default name of the run folder, beside the first site folder."""
MERGE_RECORD = "merged.json"
Sources: TypeAlias = dict[str, tuple[int, int]]
"""Logs and models that were merged -> their size in bytes, and their modification time in nanoseconds."""


class MergeRecord(BaseModel, frozen=True):
    """`merged.json`: marks a run folder that may be merged again."""

    run_id: str
    sources: Sources
    written: tuple[str, ...]
    """Files and folders that the merge wrote; others are the user's."""
    warnings: tuple[str, ...] = ()
    """What is missing in the logs, or went wrong in the run."""


def merged_run(given: Sequence[Path], out: Path | None = None) -> Path:
    """Merge sites as `merge_sites` does, and write the summary if the run has none yet."""
    folder = merge_sites(given, out)
    if not (folder / SUMMARY).is_file():
        read_outcome(folder)
    return folder


def merge_sites(given: Sequence[Path], out: Path | None = None) -> Path:
    """Merge site folders, or those in a parent folder, and return the run folder; raises BadInput.

    An earlier merge of the same run is replaced if the sites have changed since. The sites are only read.
    """
    folders = find_sites(given)
    out = (out or folders[0].resolve().parent / MERGED).resolve()
    if inside := [folder for folder in folders if out.is_relative_to(folder.resolve())]:
        raise BadInput(f"--out {out}: is inside the site folder {inside[0]}; name a new folder")
    try:
        with _locked(out):
            record, sources = _read_record(out), _sources(folders)
            if not (record and record.sources == sources and all((out / n).exists() for n in record.written)):
                record = _merge(read_sites(folders), sources, out, record)
    except (OSError, RunError) as error:
        raise BadInput(f"{out}: cannot be merged there ({error}); name another folder with --out") from error
    for warning in record.warnings:
        sys.stderr.write(f"hearsay: warning: {warning}\n")
    return out


def _merge(
    sites: Mapping[int, SiteRecord], sources: Sources, out: Path, earlier: MergeRecord | None
) -> MergeRecord:
    run_id, draft = sites[min(sites)].header.started.run_id, temporary_path(out / MERGED)
    if earlier and earlier.run_id != run_id:
        raise BadInput(f"{out}: has the run {earlier.run_id!r}; name a new folder with --out")
    try:
        warnings = _write_run(sites, draft, run_id)
        written = tuple(sorted(path.name for path in draft.iterdir()))
        record = MergeRecord(run_id=run_id, sources=sources, written=written, warnings=warnings)
        _replace(out, draft, record, earlier)
    finally:
        shutil.rmtree(draft, ignore_errors=True)
    return record


@contextmanager
def _locked(out: Path) -> Iterator[None]:
    """Create the folder and lock it, since all ranks of a script may merge at once; remove it if unused."""
    was_there = out.is_dir()
    out.mkdir(parents=True, exist_ok=True)
    descriptor = os.open(out, os.O_RDONLY | os.O_CLOEXEC)
    try:
        lock(descriptor, wait=True)
        yield
    finally:
        if not was_there:
            with suppress(OSError):
                out.rmdir()
        os.close(descriptor)


def _read_record(out: Path) -> MergeRecord | None:
    """Return the record of an earlier merge; raises BadInput for a folder with other files."""
    with suppress(FileNotFoundError, ValidationError):
        return MergeRecord.model_validate_json((out / MERGE_RECORD).read_bytes())
    if any(not path.name.startswith(f".{MERGED}.") for path in out.iterdir()):  # drafts of a killed merge
        raise BadInput(f"{out}: the folder is not empty; name a new one with --out")
    return None


def _sources(folders: Sequence[Path]) -> Sources:
    patterns = (f"{SITE_LOG}/{PROCESS_FILES}", "device-*")
    files = (file for folder in folders for pattern in patterns for file in folder.resolve().glob(pattern))
    return {
        ascii(str(file))[1:-1]: (file.stat().st_size, file.stat().st_mtime_ns)
        for file in files
        if file.exists()
    }


def _write_run(sites: Mapping[int, SiteRecord], path: Path, run_id: str) -> tuple[str, ...]:
    """Write the run into a new folder; return warnings of what the logs lack."""
    first = sites[min(sites)]
    if not (first.setup / EXPERIMENT).is_file():
        raise BadInput(f"{first.setup}: has no {EXPERIMENT}; {COPY_AGAIN}")
    if stored_experiment(first.setup).devices != len(first.header.started.pids):
        raise BadInput(f"{first.setup / EXPERIMENT}: has other devices than the log; {COPY_AGAIN}")
    for file in first.setup.rglob("*"):
        # In a folder from elsewhere, a symbolic link may lead to a private file of this host.
        if file.is_file() and not file.is_symlink():
            copy = path / file.relative_to(first.setup)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, copy)
    write_format(path)
    experiment = stored_experiment(path)
    for device, site in sites.items():
        _copy_results(site, device, experiment, path)
    with EventLog.create(path, experiment.log) as log:
        folder = RunFolder(path, run_id, log, experiment)
        folder.keep_data(_data(sites, experiment))
        replay = Replay(sites, folder)
        replay.record(folder.data)
        if log.is_waiting:
            raise RunError("the disk is full")
    return (
        *replay.gaps(),
        *folder.history.device_warnings.lines(),
        *late_warnings(folder.history, experiment),
    )


def _copy_results(site: SiteRecord, device: int, experiment: Experiment, path: Path) -> None:
    if (rank := read_rank(site.folder)) and rank.shard_dims:
        shards = [one.file.parents[1] / parameters_file(device) for one in site.processes[-1].ranks]
        if all(file.is_file() and not file.is_symlink() for file in shards):
            join_shards(shards, rank.shard_dims, path / parameters_file(device))
        return
    has_trained = any(process.rounds for process in site.processes)
    spent = site.folder / privacy_file(device)
    if experiment.privacy.is_on and has_trained and (spent.is_symlink() or not spent.is_file()):
        raise BadInput(f"{site.folder}: has no {privacy_file(device)}, so epsilon is unknown; {COPY_AGAIN}")
    for name in (parameters_file(device), privacy_file(device), *[SAMPLE] * (device == 0)):
        if (site.folder / name).is_file() and not (site.folder / name).is_symlink():
            shutil.copyfile(site.folder / name, path / name)


def _data(sites: Mapping[int, SiteRecord], experiment: Experiment) -> StoredData | None:
    """Return the schema that the sites have stored, with the fingerprints of all."""
    data = next(filter(None, (read_data(site.folder) for site in sites.values())), None)
    if data is None:
        return None
    devices = range(experiment.devices) if data.is_local else [min(sites)]
    fingerprints = tuple(sites[d].header.fingerprint if d in sites else "" for d in devices)
    return data.model_copy(update={"fingerprints": fingerprints})


def _replace(out: Path, draft: Path, record: MergeRecord, earlier: MergeRecord | None) -> None:
    """Move a new merge into the folder; until it is complete, the record has no sources."""
    stale = {*record.written, *(earlier.written if earlier else ()), SUMMARY, REPORT, EVENTS, PARTS}
    unfinished = MergeRecord(run_id=record.run_id, sources={}, written=tuple(sorted(stale)))
    write_whole(out / MERGE_RECORD, unfinished.model_dump_json())
    for path in [path for path in out.iterdir() if path.name in stale]:
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()
    for name in record.written:
        (draft / name).rename(out / name)
    write_whole(out / MERGE_RECORD, record.model_dump_json(indent=2) + "\n")
