"""Decides whether a site takes part in a run, before any data are read or any code is imported."""

# See docs/decisions/sites.md#site-policies
from dataclasses import dataclass
from importlib.metadata import version
from os.path import realpath
from pathlib import Path

from node.host.run_folder import sees_run_folder
from node.site.protections import OfferedProtections
from node.site.record import DisclosureRecord
from node.site.terms import Terms
from protocol.data.spelling import listed
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import loaded_components
from protocol.experiment.files.site_paths import EARLIER_MODELS
from protocol.experiment.files.toml_file import dump, files_of_devices
from protocol.experiment.site_policy.checks import (
    check_code,
    check_default_settings,
    check_files,
    check_settings,
    check_working_folder,
    code_files,
    file_hash,
    files_of_site,
)
from protocol.experiment.site_policy.policy import SitePolicy, refusal
from protocol.host.notes import say
from protocol.host.status import own_status
from protocol.stored.formats.settings import RELEASE, Release
from protocol.stored.site import DISCLOSURES, Site
from protocol.stored.site_history import release_that_began
from protocol.stored.site_privacy import has_started
from protocol.stored.site_protections import Protections, remember_protections
from protocol.wire.messages.from_coordinator import Welcome


@dataclass(frozen=True)
class Admission:
    """A run that is offered to a site, with the terms under which the site takes part."""

    policy: SitePolicy | None
    welcome: Welcome
    here: Experiment
    folder: Path | None
    has_coordinator: bool
    release: Release
    """The release under which the site began this run; today's for a new run."""
    terms: Terms

    @classmethod
    def of(
        cls,
        policy: SitePolicy | None,
        welcome: Welcome,
        here: Experiment,
        folder: Path | None,
        *,
        has_coordinator: bool,
    ) -> "Admission":
        """Look up a run in the site's own records; raises BadInput if they are damaged.

        Args:
            policy: The site policy, if the site has one.
            welcome: The run, as it was offered.
            here: Its experiment with the paths of this host, and the site's working folder as `folder`.
            folder: The site folder, whose earlier models may always be used.
            has_coordinator: Whether the run has a coordinator.
        """
        site = Site(run_id=welcome.run_id, device=welcome.device)
        release = release_that_began(folder, site, here) if folder else RELEASE
        return cls(
            policy, welcome, here, folder, has_coordinator, release, Terms.of_site(policy, here, release)
        )

    @property
    def files(self) -> dict[str, Path]:
        """The files and folders that the site reads, apart from code, by setting."""
        return files_of_site(self.here, self.welcome.device, has_coordinator=self.has_coordinator)

    @property
    def components(self) -> dict[str, str]:
        """The custom components that the site imports, by setting."""
        return loaded_components(self.here, has_coordinator=self.has_coordinator)

    def check_terms(self) -> None:
        """Raise PolicyRefusal for settings, files or code that are forbidden. Only code is read."""
        files = self._restricted_files()
        if self.policy:
            check_settings(self.policy, self.here)
            check_files(self.policy, files, self.welcome.device)
            check_code(self.policy, self.components)
        if self.terms.refuses_unsafe_settings:
            check_default_settings(self.policy, self.here)
        if self.terms.confines_files:
            check_working_folder(self.here, files, self.welcome.device)
        training = self.here.training
        if training.calibration_rounds and training.batch_size < self.terms.min_count:
            raise refusal(
                "min_count", f"calibration needs a training.batch_size of at least {self.terms.min_count}"
            )

    def check_protections(self, num_samples: int = 0) -> None:
        """Raise PolicyRefusal if an earlier run had more protection; 0 samples: they are not known yet."""
        if self.terms.refuses_less_protection and self.folder:
            OfferedProtections(self.welcome, self.folder, self.has_coordinator, num_samples).check()

    def open_record(self) -> DisclosureRecord:
        """Return the record of the run in the site folder, with an entry that the site has joined."""
        assert self.folder is not None
        site = Site(run_id=self.welcome.run_id, device=self.welcome.device)
        record = DisclosureRecord.open(self.folder / DISCLOSURES / site.folder_name)
        if not has_started(record.folder):  # a refused offer must not replace the settings of a real run
            record.store_settings(self._settings_text())
        record.add("joined", {**dict(site), "release": version("hearsay"), "policy": self.policy})
        return record

    def accept(self, record: DisclosureRecord) -> None:
        """Check the run, record its settings and files, and warn the site's owner; raises PolicyRefusal."""
        assert self.folder is not None
        self.check_terms()
        self.check_protections()
        if self.terms.refuses_less_protection:  # before this run can replace a record that they follow from
            remember_protections(self.folder, Protections())
        record.store_settings(self._settings_text())
        files = [*self.files.values(), *code_files(self.components)]
        record.add("files", {str(file): file_hash(file) or None for file in files})
        for line in cautions(self.here, self.policy):
            say(f"warning: {line}")
            own_status().note("last_warning", line)

    def _settings_text(self) -> str:
        title = f"All settings of run {self.welcome.run_id}, with the paths of this site."
        return dump(self.here, comments=[f"hearsay {self.release}", title])

    def _restricted_files(self) -> dict[str, Path]:
        """Return the files without the models of the site folder, and those that the coordinator sends."""
        files = self.files
        offered = files_of_devices(self.welcome.experiment)
        for key in files.keys() & set(EARLIER_MODELS):
            is_own = self.folder and Path(realpath(files[key])).is_relative_to(realpath(self.folder))
            is_offered = self.has_coordinator and files[key] == offered[key]
            if is_own or (is_offered and sees_run_folder(self.welcome)):
                del files[key]
        return files


def cautions(experiment: Experiment, policy: SitePolicy | None) -> list[str]:
    """Return what the owner of a site would not expect of an experiment that the site accepts."""
    lines = []
    data = experiment.data
    has_texts = data.kind == "table" and not data.is_array
    if has_texts and data.has_encoder and not (policy and policy.columns):
        lines.append(
            f"the model learns from the texts in {listed(data.text_columns)}, and its weights can reveal "
            "their words; the columns of a site policy can forbid that"
        )
    if policy and experiment.has_script and (policy.files or policy.columns or (policy.min_count or 1) > 1):
        lines.append("files, columns and min_count of a site policy do not cover what a script reads or logs")
    return lines
