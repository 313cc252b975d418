"""The folder of a page: `index.html`, `page.md`, figures, and the folders of all runs."""

import secrets
from datetime import datetime
from pathlib import Path

from pydantic import BaseModel, ConfigDict, ValidationError

import hearsay

MARK = "reproduce.json"


class Mark(BaseModel):
    """Identifies the page in a folder."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    paper: str
    quick: bool


def page_folder(out: Path | None, mark: Mark) -> Path:
    """Create the folder of a page, by default `runs/reproduce-<paper>-<time>-<hex>`, or resume the same page.

    Raises BadInput if the folder contains anything else, or cannot be created.
    """
    unique = f"{datetime.now():%Y%m%d-%H%M%S}-{secrets.token_hex(2)}"
    name = f"{mark.paper}-quick" if mark.quick else mark.paper
    path = out or Path("runs") / f"reproduce-{name}-{unique}"
    try:
        path = path.resolve()
        if path.is_dir() and any(path.iterdir()):
            _refuse_another(path, mark)
        else:
            path.mkdir(parents=True, exist_ok=True)
            (path / MARK).write_text(mark.model_dump_json() + "\n", encoding="utf-8")
    except (OSError, RuntimeError, ValueError) as error:
        raise hearsay.BadInput(f"--out {path}: cannot be created ({error})") from error
    return path


def _refuse_another(path: Path, mark: Mark) -> None:
    try:
        there = Mark.model_validate_json((path / MARK).read_bytes())
    except (OSError, ValidationError) as error:
        raise hearsay.BadInput(
            f"--out {path}: the folder is not empty and contains no page of hearsay; name a new one"
        ) from error
    if there != mark:
        held = f"{there.paper}{' --quick' if there.quick else ''}"
        raise hearsay.BadInput(f"--out {path}: contains the page of reproduce {held}; name a new folder")
