"""The name of a Compose project. Starting a project replaces all containers that have its name."""

import os
import re
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import yaml

from hearsay.deploy.compose_input import ComposeInput
from protocol.experiment.experiment import Experiment

MAX_FILE_BYTES = 2**26
"""The file of 10,000 unequal devices is smaller."""


def project_name(experiment: Experiment, source: ComposeInput) -> str:
    """Return a name that depends on the folder of the Compose file, or that of the file which it replaces.

    With another name, `docker compose down` would no longer find the containers of the old file.
    """
    folder = sha256(os.fsencode(source.base.resolve())).hexdigest()[:6]
    kept = _name_in(source.out) if source.out else None
    of_another_folder = rf"hearsay-.+-(?!{folder})[0-9a-f]{{6}}"  # as in a copy of a project
    if kept is None or re.fullmatch(of_another_folder, kept):
        return f"hearsay-{experiment.name.lower().replace('.', '-')}-{folder}"
    return kept


def _name_in(file: Path) -> str | None:
    with suppress(OSError, ValueError, RecursionError, yaml.YAMLError):
        if file.is_file() and file.stat().st_size <= MAX_FILE_BYTES:
            document = yaml.safe_load(file.read_bytes())
            if isinstance(document, dict) and isinstance(document.get("name"), str):
                return str(document["name"])
    return None
