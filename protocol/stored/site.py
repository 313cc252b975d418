"""`site.json`: marks the folder in which one device keeps its own files of one run."""

import re
from contextlib import suppress
from pathlib import Path

from pydantic import BaseModel, NonNegativeInt

from protocol.host.storage.files import read_stored
from protocol.host.storage.run_files import EXPERIMENT

SITE = "site.json"
PARTS = "parts"
EARLIER = "earlier"
"""Subfolder that takes the files of a run when another one begins in the same site folder."""
SITE_LOG = "site-log"
"""Subfolder with the log of a device that has no coordinator."""
DISCLOSURES = "disclosures"
"""Subfolder with a record of what has left the site in each run. Hearsay never moves or deletes it."""
RECORD_SETTINGS = "settings.toml"
RECORD_EVENTS = "events.jsonl"
RECORD_TOTALS = "totals.json"


class Site(BaseModel, frozen=True):
    """Whose files a site folder has."""

    run_id: str
    device: NonNegativeInt

    @property
    def folder_name(self) -> str:
        """A file name; the run id comes from the coordinator, and must not lead to another folder."""
        return f"{re.sub(r'[^A-Za-z0-9._-]', '_', self.run_id)}-device-{self.device}"


def status_folder(named: Path | None) -> Path | None:
    """Create a site's folder for its status; None for one that the site will refuse, such as a run folder."""
    with suppress(OSError):
        if named and ((named / SITE).exists() or not (named / EXPERIMENT).exists()):
            named.mkdir(mode=0o700, parents=True, exist_ok=True)
            return named
    return None


def read_site(folder: Path) -> Site | None:
    """Return the owner of a site folder; None for any other folder. Raises BadInput."""
    remedy = 'expected a line like {"run_id": "NAME", "device": 0}'
    return read_stored(folder / SITE, Site.model_validate_json, remedy)
