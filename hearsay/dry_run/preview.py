"""Takes a site's steps up to its statistics, with the same functions as a real run."""

from dataclasses import dataclass
from pathlib import Path

from node.site.admission import Admission
from node.site.few_rows import require_enough_rows, require_known_classes
from node.site.privacy_limits import Allowance, check_epsilon
from node.site.statistics import (
    check_data,
    check_schema,
    released_summary,
    sends_summary,
)
from node.site.terms import Terms
from node.workloads.data.datasets import DeviceData, open_data
from node.workloads.tasks import create_task
from protocol.data.schema import DataSummary
from protocol.data.stored import as_decoded, with_dictionary
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import with_parts_in
from protocol.experiment.site_policy.checks import (
    code_files,
    restricted_features,
    with_allowed_columns,
)
from protocol.experiment.site_policy.policy import SitePolicy
from protocol.wire.messages.from_coordinator import Welcome


@dataclass
class Preview:
    """What a site would read, import and send in a run."""

    welcome: Welcome
    experiment: Experiment
    """With the paths of this host."""
    policy: SitePolicy | None
    has_coordinator: bool
    terms: Terms
    files: dict[str, Path]
    code: list[Path]
    folder: Path | None
    """The site folder, if the user has named it."""
    data: DeviceData | None = None
    why_unread: str = ""
    """Why the data were not opened."""
    summary: DataSummary | None = None
    """The statistics for the coordinator; None if it gets none, or if the data were not opened."""
    allowance: Allowance | None = None
    """The epsilon of a private run; None unless the site's own samples are known."""

    @classmethod
    def of(
        cls,
        welcome: Welcome,
        policy: SitePolicy | None,
        folder: Path | None,
        *,
        has_coordinator: bool,
        drafts_policy: bool = False,
    ) -> "Preview":
        """Return the preview of a run for the site in the current folder; raises BadInput as a site would.

        With `drafts_policy`, a site without a policy accepts what the draft will allow.
        """
        device = welcome.device
        experiment = with_parts_in(
            welcome.experiment, Path.cwd(), device, welcome.written_paths, has_coordinator=has_coordinator
        )
        admission = Admission.of(policy, welcome, experiment, folder, has_coordinator=has_coordinator)
        if policy or not drafts_policy:
            admission.check_terms()
        if policy:
            experiment = with_allowed_columns(policy, experiment)
        code = code_files(admission.components)
        preview = cls(
            welcome,
            experiment,
            policy,
            has_coordinator,
            admission.terms,
            admission.files,
            code,
            folder,
        )
        needs_code = is_custom(experiment.data.kind) or is_custom(experiment.task.kind)
        if experiment.has_script:
            preview.why_unread = "A script reads what it likes. Hearsay sends no statistics of its data."
        elif not (experiment.data.is_users or experiment.data.file):
            preview.why_unread = f"The run uses the built-in data set {experiment.data.kind}."
        elif policy is None and (needs_code or "downloads" in restricted_features(experiment)):
            preview.why_unread = (
                "The statistics are not shown, since they need custom code or a download. Allow that in a "
                "site policy, and repeat the dry run with --site-policy."
            )
        else:
            preview._read_data()
        num_samples = 0
        if preview.data and preview.data.summary.is_local:
            num_samples = preview.data.summary.num_train
            preview.allowance = check_epsilon(policy, welcome, folder, num_samples)
        admission.check_protections(num_samples)
        return preview

    def _read_data(self) -> None:
        welcome = self.welcome
        experiment = with_dictionary(as_decoded(self.experiment, welcome.data_before), welcome.start_schema)
        self.data = open_data(experiment, create_task(experiment.task).label_kind, welcome.device)
        if self.policy:
            check_data(self.policy, self.data)
        if self.policy and welcome.start_schema:
            check_schema(self.policy, self.data, welcome.start_schema)
        if welcome.start_schema:
            require_known_classes(self.data.summary, welcome.start_schema, experiment, self.terms.min_count)
        if not self.has_coordinator:
            require_enough_rows(self.data.summary, self.terms.min_count)
            return
        summary = released_summary(self.data, welcome.start_schema, self.terms.min_count)
        if sends_summary(experiment, welcome.device, summary):
            self.summary = summary
