"""What a site insists on in one run, by default or by its policy."""

from dataclasses import dataclass

from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.experiment import Experiment
from protocol.experiment.site_policy.policy import MIN_COUNT, SitePolicy
from protocol.stored.formats.settings import Release

_FIRST_WITH_DEFAULTS = Release(0, 11)


@dataclass(frozen=True)
class Terms:
    """The privacy and safety restrictions that a site enforces in a run. The defaults enforce none."""

    min_count: int = 1
    """The fewest rows behind a statistic that leaves the site."""
    keeps_samples: bool = False
    """Whether generated samples stay at the site, since they may quote test rows."""
    keeps_personalised: bool = False
    """Whether the tensors of `model.local` stay at the site."""
    refuses_less_protection: bool = False
    """Whether the site refuses a run with less protection than an earlier one."""
    refuses_unsafe_settings: bool = False
    """Whether attacks, injected faults and simulated privacy need the consent of a policy."""
    confines_files: bool = False
    """Whether data and code may come only from the working folder."""

    @classmethod
    def of_policy(cls, policy: SitePolicy | None) -> "Terms":
        """Return only the restrictions that a site's policy implies, without the default protections."""
        return cls(min_count=(policy and policy.min_count) or 1, keeps_samples=policy is not None)

    @classmethod
    def of_site(cls, policy: SitePolicy | None, here: Experiment, release: Release) -> "Terms":
        """Return a site's restrictions: its policy plus the defaults of the release that began the run."""
        if release < _FIRST_WITH_DEFAULTS:
            return cls.of_policy(policy)
        # The default does not cover data that all sites have, or a script, whose rows Hearsay does not know.
        has_own_rows = (is_per_device(here.data.file) or is_custom(here.data.kind)) and not here.has_script
        return cls(
            min_count=(policy and policy.min_count) or (MIN_COUNT if has_own_rows else 1),
            keeps_samples=True,
            keeps_personalised=True,
            refuses_less_protection=True,
            refuses_unsafe_settings=True,
            confines_files=policy is None or policy.files is None,
        )
