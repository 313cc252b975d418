"""`site.json`: marks the folder in which one device keeps its own files of one run."""

from pathlib import Path

from pydantic import BaseModel, NonNegativeInt

from protocol.host.storage.files import read_stored

SITE = "site.json"
SITE_LOG = "site-log"
"""Subfolder with the log of a device that has no coordinator."""


class Site(BaseModel, frozen=True):
    """Whose files a site folder has."""

    run_id: str
    device: NonNegativeInt


def read_site(folder: Path) -> Site | None:
    """Return the owner of a site folder; None for any other folder. Raises BadInput."""
    remedy = 'expected a line like {"run_id": "NAME", "device": 0}'
    return read_stored(folder / SITE, Site.model_validate_json, remedy)
