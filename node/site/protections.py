"""Holds a run to the protections of the earlier runs in its site folder."""

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from node.learning.privacy.accountant import plan_privacy
from protocol.data.dictionary import DeclaredData
from protocol.data.stored import as_decoded, with_dictionary
from protocol.experiment.experiment import Experiment
from protocol.experiment.site_policy.policy import default_refusal
from protocol.stored.site_protections import Protections, SiteTerms, remember_protections
from protocol.wire.messages.from_coordinator import Welcome
from protocol.wording import first_few

if TYPE_CHECKING:  # the options of a node are checked before torch loads
    from node.learning.model.flat_model import FlatModel


@dataclass(frozen=True)
class OfferedProtections:
    """The protections of a run that is offered to a site."""

    welcome: Welcome
    folder: Path
    has_coordinator: bool
    num_samples: int = 0
    """The site's training samples; 0 until it has read them. An epsilon that depends on them is then 0."""

    def check(self) -> None:
        """Raise PolicyRefusal if an earlier run had more protection, and note that for `hearsay approve`."""
        required = SiteTerms.read(self.folder).required
        offered = self._of_run().raised_to(self._unneeded())
        if lost := required.lost_in(offered):
            SiteTerms(required=required, refused=offered).write(self.folder)
            # An epsilon can tell how many rows the site has, so only its own output has the details.
            raise default_refusal(
                "the run has less protection than an earlier one, and the site's owner must accept that",
                f"it lacks {' and '.join(lost)}; to accept that, run hearsay approve --terms {self.folder}",
            )

    def remember(self) -> None:
        """Require the protections of a run that has begun of all later ones; raises BadInput."""
        if not self.welcome.experiment.is_evaluation:
            remember_protections(self.folder, self._of_run())

    def _of_run(self) -> Protections:
        welcome = self.welcome
        experiment = with_dictionary(
            as_decoded(welcome.experiment, welcome.data_before), welcome.start_schema
        )
        epsilon = 0.0
        if experiment.privacy.noise_multiplier and not experiment.is_evaluation:
            epsilon = plan_privacy(experiment, welcome.device, self.num_samples).epsilon
        others = Protections(
            dictionary=isinstance(experiment.data, DeclaredData),
            secure_sums=experiment.aggregation.is_secure,
            local_files=experiment.runtime.site_files == "local",
        )
        return others.raised_to(Protections.of_privacy(experiment.privacy, epsilon))

    def _unneeded(self) -> Protections:
        """Return the protections that the run does not need, since it sends nothing that they cover."""
        experiment = self.welcome.experiment
        unneeded = Protections(
            dictionary=experiment.has_script or not self.has_coordinator,
            local_files=not self.has_coordinator,
            local_scores=not self.has_coordinator,
        )
        if experiment.is_evaluation:
            return unneeded.raised_to(Protections(epsilon=0, delta=0, secure_sums=True))
        return unneeded


def require_local_tensors_stay(experiment: Experiment, model: "FlatModel", *, has_coordinator: bool) -> None:
    """Raise PolicyRefusal if a run would send tensors that the site has personalised in an earlier one."""
    uploads = has_coordinator and experiment.runtime.site_files != "local"
    exchanges = experiment.aggregation.kind != "none" and not experiment.is_evaluation
    if model.no_longer_personalised and (uploads or exchanges):
        names = first_few(sorted(model.no_longer_personalised))
        raise default_refusal(
            f"model.start_from has personalised tensors ({names}), which would leave the site; list them in "
            "model.local again"
        )
