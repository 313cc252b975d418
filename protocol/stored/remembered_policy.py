"""The note in a site folder that names the site policy for all its later runs."""
# See docs/decisions/sites.md#site-policies

import os
from contextlib import suppress
from math import inf
from pathlib import Path

from pydantic import BaseModel

from protocol.errors import BadInput
from protocol.experiment.site_policy.policy import SitePolicy, read_site_policy
from protocol.host.notes import say
from protocol.host.storage.files import atomic_file, read_stored
from protocol.stored.site import status_folder

REMEMBERED = "remembered-policy.json"


class _Remembered(BaseModel):
    file: str
    """Relative to the site folder if the two are near each other, so that they can be moved together."""


def remembered_policy(folder: Path) -> Path | None:
    """Return the file of the policy that a site folder remembers; raises BadInput."""
    found = read_stored(folder / REMEMBERED, _Remembered.model_validate_json, "join with --site-policy FILE")
    return None if found is None else Path(os.path.normpath(Path(os.path.realpath(folder), found.file)))


def open_site_policy(named: Path | None, folder: Path | None, *, remembers: bool = True) -> SitePolicy | None:
    """Return the policy of a site: the named one, or else that of its folder. Raises BadInput.

    Args:
        named: The file that the user has given.
        folder: The site folder that the user has given.
        remembers: Whether the folder keeps a named policy for later runs.
    """
    if named is None:
        return _recall(folder) if folder else None
    policy = read_site_policy(named)
    if folder is None and policy.max_total_epsilon < inf:
        raise BadInput(
            f"{named}: max_total_epsilon counts the runs of one site folder; name it with --folder DIR"
        )
    if folder and remembers:
        _remember(named, folder)
    return policy


def _recall(folder: Path) -> SitePolicy | None:
    file = remembered_policy(folder)
    if file is None:
        return None
    if not os.path.lexists(file):
        raise BadInput(
            f"{folder}: remembers the site policy {file}, which is missing; restore it, name another with "
            f"--site-policy, or delete {folder / REMEMBERED} to join without one"
        )
    say(f"using the site policy {file}, which {folder} remembers")
    return read_site_policy(file)


def _remember(named: Path, folder: Path) -> None:
    file = Path(os.path.realpath(named.absolute().parent), named.name)
    with suppress(BadInput):  # a damaged note is replaced
        if remembered_policy(folder) == file:
            return
    if status_folder(folder) is None:  # the site refuses such a folder, and says why
        return
    real = Path(os.path.realpath(folder))
    name = os.path.relpath(file, real) if file.is_relative_to(real.parent) else str(file)
    try:
        with atomic_file(folder / REMEMBERED, flushed=True) as draft:
            draft.write_text(_Remembered(file=name).model_dump_json() + "\n", encoding="utf-8")
    except (OSError, ValueError) as error:
        raise BadInput(
            f"{folder / REMEMBERED}: cannot be written ({error}), so later runs would have no site policy; "
            "free disk space, or name another folder"
        ) from error
    say(f"{folder} remembers the site policy {file}, also for later runs without --site-policy")
