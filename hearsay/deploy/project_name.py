"""The name of a Compose project. Starting a project replaces all containers that have its name."""

import os
from contextlib import suppress
from hashlib import sha256

import yaml

from hearsay.deploy.compose_input import ComposeInput
from protocol.experiment.experiment import Experiment

MAX_FILE_BYTES = 2**26
"""The file of 10,000 unequal devices is smaller."""


def project_name(experiment: Experiment, source: ComposeInput) -> str:
    """Return a name that depends on the folder of the Compose file, or that of the file which it replaces.

    With another name, `docker compose down` would no longer find the containers of the old file.
    """
    if source.out and source.out.is_file() and source.out.stat().st_size <= MAX_FILE_BYTES:
        with suppress(OSError, yaml.YAMLError):
            document = yaml.safe_load(source.out.read_bytes())
            if isinstance(document, dict) and isinstance(document.get("name"), str):
                return str(document["name"])
    folder = sha256(os.fsencode(source.base.resolve())).hexdigest()[:6]
    return f"hearsay-{experiment.name.lower().replace('.', '-')}-{folder}"
