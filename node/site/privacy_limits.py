"""Holds a site to the epsilons of its policy, and tells its owner what a private run will spend."""
# See docs/decisions/sites.md#site-policies

from dataclasses import dataclass
from math import fsum, inf
from pathlib import Path

from node.learning.privacy.accountant import plan_privacy
from node.site.record import DisclosureRecord
from protocol.data.epsilon_caveats import MARK, epsilon_caveats
from protocol.data.schema import Schema
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.site_policy.policy import SitePolicy, refusal
from protocol.host.notes import say
from protocol.stored.privacy_spent import PrivacySpent
from protocol.stored.site import Site
from protocol.stored.site_privacy import CAVEATS, RunPrivacy, privacy_of_runs
from protocol.wire.messages.from_coordinator import Welcome


@dataclass(frozen=True)
class Allowance:
    """What a site plans to spend in a private run, and what it may."""

    planned: PrivacySpent
    policy: SitePolicy
    folder: Path | None
    site: Site
    others: dict[str, RunPrivacy]
    """The other runs in the site folder, when the site joined."""
    known: PrivacySpent | None
    """What the site has spent in this run before."""

    def limit(self) -> float:
        """Return the largest epsilon that the policy now leaves for this run; raises PolicyRefusal.

        The records are read again, since another run may have used the folder while this one waited.
        """
        if self.policy.max_total_epsilon == inf:
            return self.policy.max_epsilon
        others = _read_runs(self.folder, self.policy)
        others.pop(self.site.folder_name, None)
        if any(run.is_unbounded for run in others.values()):
            return 0.0
        return min(self.policy.max_epsilon, self.policy.max_total_epsilon - _total(others))

    def describe(self, delta: float, *, has_caveats: bool) -> str:
        """Return a line with the planned epsilon."""
        line = f"epsilon {self.planned.epsilon:.4g}{f' ({MARK})' * has_caveats} per row at delta {delta:g}"
        for phase in self.planned.phases:
            line += f", from {phase.steps:,} steps with noise multiplier {phase.noise_multiplier:.4g}"
        if self.known and self.known.steps:
            line += f"; it has spent {self.known.epsilon:.4g} already, and repeated steps count again"
        if spent := _total(self.others):
            line += f"; other runs in this folder have spent {spent:.4g}"
            line += f" ({MARK})" * (not all(run.is_guaranteed for run in self.others.values()))
        return line

    def announce(
        self, experiment: Experiment, schema: Schema, num_samples: int, record: DisclosureRecord
    ) -> None:
        """Print the planned epsilon with its caveats, and record those for `hearsay status`."""
        caveats = epsilon_caveats(experiment, schema, [num_samples])
        record.count(CAVEATS, caveats)
        say(f"this run spends {self.describe(experiment.privacy.delta, has_caveats=bool(caveats))}")
        for line in caveats:
            say(line)


def check_epsilon(
    policy: SitePolicy | None, welcome: Welcome, folder: Path | None, num_samples: int
) -> Allowance | None:
    """Return the allowance of a site with so many training samples; None unless the run trains privately.

    Raises PolicyRefusal if the run would exceed an epsilon of the policy.
    """
    experiment = welcome.experiment
    if not experiment.privacy.is_on or experiment.is_evaluation:
        return None
    policy = policy or SitePolicy()
    planned = plan_privacy(experiment, welcome.device, num_samples)
    # With the noise of the experiment, epsilon would tell the coordinator how many rows the site has.
    spends = f"the run would spend {planned.epsilon:.4g}"
    if planned.epsilon > policy.max_epsilon:
        raise refusal("max_epsilon", f"epsilon must be at most {policy.max_epsilon:g}", spends)
    runs = _read_runs(folder, policy)
    site = Site(run_id=welcome.run_id, device=welcome.device)
    own = runs.pop(site.folder_name, None)
    spent = _total(runs)
    total = policy.max_total_epsilon
    if total < inf and (unbounded := [name for name, run in runs.items() if run.is_unbounded]):
        private = f"see {unbounded[0]} in {folder}; remove the rule, or use a new folder for other rows"
        raise refusal("max_total_epsilon", "an earlier run has trained without secret noise", private)
    if planned.epsilon > total - spent:
        private = f"{spends}, and other runs in {folder} have spent {spent:.4g}"
        raise refusal("max_total_epsilon", f"the epsilons of all runs must sum to at most {total:g}", private)
    return Allowance(planned, policy, folder, site, runs, own.spent if own else None)


def _total(runs: dict[str, RunPrivacy]) -> float:
    return fsum(run.spent.epsilon for run in runs.values())


def _read_runs(folder: Path | None, policy: SitePolicy) -> dict[str, RunPrivacy]:
    """Return the runs of a folder. A damaged record stops only a site whose policy needs the total."""
    try:
        return privacy_of_runs(folder) if folder else {}
    except BadInput as error:
        if policy.max_total_epsilon < inf:
            raise refusal("max_total_epsilon", "the record of a run cannot be read", str(error)) from error
        return {}
