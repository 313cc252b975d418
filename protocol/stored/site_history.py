"""What a site folder's own records say about the runs that the site has begun."""

from pathlib import Path

from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import defaults, inactive
from protocol.experiment.files.site_paths import is_in_folder
from protocol.experiment.files.toml_file import dump, files_read
from protocol.experiment.files.toml_text import dotted_items
from protocol.host.storage.files import read_stored
from protocol.host.storage.run_files import EXPERIMENT
from protocol.stored.formats.settings import RELEASE, Release
from protocol.stored.reading import StoredSettings
from protocol.stored.site import DISCLOSURES, RECORD_SETTINGS, Site, read_site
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
    return begun.release if begun and _discloses_the_same(begun, here) else RELEASE


def read_settings(file: Path) -> StoredSettings | None:
    """Return the settings that a site has stored; None without the file. Raises BadInput."""
    return read_stored(file, lambda content: StoredSettings.parse(content.decode()), _REMEDY)


def _discloses_the_same(begun: StoredSettings, here: Experiment) -> bool:
    """Return whether a run has the data and protections of stored settings. Its files may have moved."""
    offered = dict(dotted_items(StoredSettings.parse(dump(here)).table))
    files = files_read(here)
    for key, before in dotted_items(begun.table):
        if key.startswith(_DISCLOSING) and key in defaults() and key in offered and not inactive(here, key):
            has_moved = key in files and Path(str(before)).name == Path(str(offered[key])).name
            has_moved = has_moved and is_in_folder(files[key], Path(here.folder))
            if before != offered[key] and not has_moved:
                return False
    return True
