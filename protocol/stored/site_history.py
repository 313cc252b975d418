"""What a site folder's own records say about the runs that the site has begun."""

from collections.abc import Iterator
from math import inf
from pathlib import Path

from protocol.experiment.base.site_files import of_device
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import defaults, inactive
from protocol.experiment.files.site_paths import is_in_folder
from protocol.experiment.files.toml_file import dump, files_read
from protocol.experiment.files.toml_text import dotted_items
from protocol.experiment.site_policy.checks import file_hash
from protocol.host.storage.files import read_stored
from protocol.host.storage.run_files import EXPERIMENT
from protocol.stored.formats.settings import RELEASE, Release
from protocol.stored.reading import StoredSettings
from protocol.stored.site import DISCLOSURES, RECORD_EVENTS, RECORD_SETTINGS, Site, read_site
from protocol.stored.site_privacy import has_started

_DISCLOSING = (
    "data.",
    "model.",
    "task.",
    "privacy.",
    "attack",
    "fault",
    "aggregation.secure",
    "runtime.site_files",
)
"""The beginnings of the settings that decide what a site reads and sends."""
_REMEDY = "restore it, or delete it if the terms of that run no longer matter"


def release_that_began(folder: Path, site: Site, here: Experiment) -> Release:
    """Return the release under which a site began a run, and today's for a new run; raises BadInput.

    The coordinator chooses the ID. A known ID with other data or protections therefore counts as a new run.
    """
    record = folder / DISCLOSURES / site.folder_name
    if has_started(record):
        begun = read_settings(record / RECORD_SETTINGS)
    else:  # releases before 0.6 kept no record
        begun = read_settings(folder / EXPERIMENT) if read_site(folder) == site else None
    if begun is None or begun.release == RELEASE:
        return RELEASE
    files = {key: Path(of_device(file, site.device)) for key, file in files_read(here).items()}
    for key, before, now in _changed_settings(begun, here):
        has_same_name = key in files and Path(str(before)).name == Path(str(now)).name
        if not (has_same_name and _may_have_moved(files[key], Path(here.folder), record)):
            return RELEASE
    return begun.release


def read_settings(file: Path) -> StoredSettings | None:
    """Return the settings that a site has stored; None without the file. Raises BadInput."""
    return read_stored(file, lambda content: StoredSettings.parse(content.decode()), _REMEDY)


def _changed_settings(begun: StoredSettings, here: Experiment) -> Iterator[tuple[str, object, object]]:
    """Yield each changed setting of data or protections, with its stored and its offered value."""
    offered = dict(dotted_items(StoredSettings.parse(dump(here)).table))
    for key, before in dotted_items(begun.table):
        is_changed = key.startswith(_DISCLOSING) and key in defaults() and before != offered.get(key, before)
        if is_changed and not inactive(here, key):
            yield key, before, offered[key]


def _may_have_moved(file: Path, working_folder: Path, record: Path) -> bool:
    """Return whether a file is in the working folder, or has the content that a run has read before."""
    if is_in_folder(file, working_folder):
        return True
    digest = file_hash(file)
    events = read_stored(record / RECORD_EVENTS, bytes, _REMEDY, max_bytes=inf)
    return bool(digest and events and digest.encode() in events)
