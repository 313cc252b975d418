"""The site folder: where a device keeps its own files of a run, with all that `hearsay predict` needs."""

import os
import shutil
import tomllib
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import tomli_w

from node.host.turns import current_turn
from protocol.data.stored import DATA, StoredData
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import custom_components
from protocol.experiment.files.toml_file import dump, files_copied, files_imported, with_files
from protocol.experiment.sections.learning import Training
from protocol.host.storage.files import atomic_file
from protocol.host.storage.run_files import CHECKPOINTS, EXPERIMENT, SAMPLE, parameters_file, remove_drafts
from protocol.host.storage.user_folders import state_folder
from protocol.stored.formats.settings import STAMP
from protocol.stored.site import DISCLOSURES, EARLIER, PARTS, SITE, SITE_LOG, Site, read_site
from protocol.stored.site_models import FINISHED_MODELS, HELD, Held, adopt_model, held_models, site_models
from protocol.stored.version import FORMAT_FILE, check_format, write_format
from protocol.wire.messages.from_coordinator import Welcome

OWN_FILES = (
    "device-*.safetensors",
    "device-*.json",
    "personal-[0-9]*.safetensors",
    CHECKPOINTS,
    HELD,
    SAMPLE,
    PARTS,
    DATA,
    EXPERIMENT,
    FORMAT_FILE,
    SITE_LOG,
)
"""Patterns of the files of one run besides `site.json`; the folder may also have files of the user."""
MODEL_SETTINGS = ("name", "seed", "devices", "rounds", "folder", "data", "model", "task", "privacy")
"""Other settings may name files and custom components that only the coordinator has."""


@dataclass(frozen=True)
class SiteFolder:
    """The folder of one device in one run."""

    path: Path
    site: Site

    @classmethod
    def create(cls, welcome: Welcome, named: Path | None) -> "SiteFolder":
        """Create the folder that the user has named, or the default one; raises BadInput."""
        site = Site(run_id=welcome.run_id, device=welcome.device)
        if named is None:
            path = _default_root() / site.folder_name
        elif current_turn():  # the devices of a worker share the option
            path = named / f"device-{site.device}"
        else:
            path = named
        check_site_folder(path)
        found = read_site(path)
        if found and found.run_id == site.run_id and found != site:
            raise BadInput(
                f"--folder {path}: has the files of device {found.device} of this run, not of device "
                f"{site.device}; name another folder, or use that device's invitation "
                f"(without invitations, add --device {found.device})"
            )
        return cls(path, site)

    def claim(self) -> None:
        """Move the files of another run aside, and mark the folder as this device's; raises OSError."""
        adopt_model(self.path)
        (self.path / FINISHED_MODELS).mkdir(exist_ok=True)
        if (found := read_site(self.path)) and found != self.site:
            self._move_aside(found)
        _write(self.path / SITE, self.site.model_dump_json() + "\n")
        write_format(self.path)

    def begin(self, experiment: Experiment, data: StoredData | None) -> None:
        """Claim the folder, and store what describes the model; data: None for a script. Raises OSError."""
        self.claim()
        remove_drafts(self.path)
        if data is None:
            kept = Experiment(
                name=experiment.name, devices=experiment.devices, training=Training(loop="script")
            )
            self._write_experiment(kept, experiment)
            return
        _write(self.path / DATA, data.model_dump_json(indent=2) + "\n")
        kept = Experiment().model_copy(update={name: getattr(experiment, name) for name in MODEL_SETTINGS})
        parts = {key: file for key, file in files_copied(kept).items() if key in custom_components(kept)}
        for name, file in ({file.name: file for file in parts.values()} | files_imported(kept)).items():
            copy = self.path / PARTS / name
            copy.parent.mkdir(parents=True, exist_ok=True)
            with atomic_file(copy, flushed=True) as draft:
                shutil.copyfile(file, draft)
        kept = with_files(kept, {key: f"{PARTS}/{file.name}" for key, file in parts.items()})
        self._write_experiment(kept, experiment)

    def mark_held(self, held: Held) -> None:
        """Keep the model that is written next out of use; raises OSError."""
        _write(self.path / HELD, held.model_dump_json() + "\n")

    def _write_experiment(self, kept: Experiment, experiment: Experiment) -> None:
        """Store the settings of the model. Defaults in place of the others would misstate the run."""
        table = tomllib.loads(dump(kept))
        table = {name: table[name] for name in MODEL_SETTINGS if name in table}
        if kept.has_script:
            table = {"name": kept.name, "devices": kept.devices, "training": {"loop": "script"}}
        table["runtime"] = {"site_files": experiment.runtime.site_files}
        comment = f"# Only the settings of this site's model. An invited site has all in {DISCLOSURES}/.\n"
        _write(self.path / EXPERIMENT, f"# {STAMP}\n" + comment + tomli_w.dumps(table))

    def _move_aside(self, found: Site) -> None:
        """Move `site.json` last, so that a move that was interrupted is continued."""
        target, number = self.path / EARLIER / found.folder_name, 1
        while (target / SITE).exists():  # this run was moved aside before, and then resumed
            number += 1
            target = target.with_name(f"{found.folder_name}.{number}")
        target.mkdir(parents=True, exist_ok=True)
        for file in [*_own_files(self.path), self.path / SITE]:
            file.rename(target / file.name)


def check_site_folder(path: Path) -> None:
    """Create a folder if necessary; raises BadInput if it is read-only, or files would be overwritten."""
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise BadInput(f"{path}: cannot be created ({error.strerror}); name another with --folder") from error
    if not os.access(path, os.W_OK | os.X_OK):
        raise BadInput(f"{path}: cannot be written; name another folder with --folder")
    if read_site(path):
        check_format(path)
    elif taken := _own_files(path):
        raise BadInput(f"--folder {path}: has {taken[0].name}, and is not a site folder; name a new folder")


def find_earlier_model(run_id: str, device: int, named: Path | None) -> Path | None:
    """Return a device's final parameters of another run, from in or beside `named` or the default folder."""
    folders = []
    for own in (named, named / f"device-{device}") if named else ():
        folders += [*held_models(own), *site_models(own), *own.parent.glob("*")]
    site = Site(run_id=run_id, device=device)
    with suppress(BadInput):
        folders.append(_default_root() / site.folder_name)
    for folder in folders:
        with suppress(BadInput):  # of a folder that is not this user's
            if read_site(folder) == site and (folder / parameters_file(device)).is_file():
                return folder / parameters_file(device)
    return None


def _default_root() -> Path:
    return state_folder().absolute() / "sites"


def _own_files(folder: Path) -> list[Path]:
    return [file for pattern in OWN_FILES for file in sorted(folder.glob(pattern))]


def _write(file: Path, text: str) -> None:
    with atomic_file(file, flushed=True) as draft:
        draft.write_text(text, encoding="utf-8")
