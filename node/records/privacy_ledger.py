"""The privacy that a device has spent, recorded in the run folder before it is spent.

Checkpoints and reports come after the steps, and a death can lose both although neighbours have heard the
result. So this record is no part of them, and never goes back.
"""

from node.control.run_files import RunFiles
from node.learning.privacy.accountant import Accountant
from node.learning.privacy.steps import PrivateSteps
from node.site.privacy_limits import Allowance
from protocol.errors import RunError
from protocol.experiment.sections.privacy import Privacy
from protocol.host.storage.run_files import privacy_file
from protocol.stored.privacy_spent import PrivacySpent, read_privacy_spent


class PrivacyLedger:
    """Grants the private steps of one device within its budget."""

    def __init__(
        self,
        privacy: Privacy,
        steps: PrivateSteps,
        files: RunFiles,
        device: int,
        allowance: Allowance | None = None,
    ) -> None:
        """Take a site's limit from its allowance, and any steps whose files have been moved aside."""
        self._privacy = privacy
        self._steps, self._files, self._name = steps, files, privacy_file(device)
        self._allowance = allowance
        known = allowance.known if allowance else None
        self._spent = known or PrivacySpent(steps=0, epsilon=0)

    def spend(self, round_: int, wanted: int) -> int:
        """Return how many local steps of a round the budget allows, once they are on the disk.

        Raises RunError if they cannot be recorded.
        """
        # Read each time: a process that was taken for dead may have added steps since this one began.
        with self._files.reading(self._name) as file:
            before = read_privacy_spent(file, self._name)
        if before.steps > self._spent.steps:
            self._spent = before
        privacy = self._privacy
        if self._allowance:
            privacy = privacy.model_copy(update={"max_epsilon": min(privacy.budget, self._allowance.limit())})
        accountant = Accountant(privacy, self._steps.rate, self._spent)
        granted = accountant.allowed_steps(wanted)
        ended = round_ if granted < wanted and before.ended_in_round is None else before.ended_in_round
        self._spent = PrivacySpent(
            steps=self._spent.steps + granted,
            epsilon=accountant.epsilon(granted),
            ended_in_round=ended,
            phases=accountant.phases(granted),
        )
        if granted or ended != before.ended_in_round:
            self._record(self._spent)
        self._steps.begin_round(round_)
        return granted

    def _record(self, spent: PrivacySpent) -> None:
        try:
            with self._files.writing(self._name) as draft:
                draft.write_text(spent.model_dump_json() + "\n", encoding="utf-8")
        except OSError as error:
            raise RunError(
                f"{self._name}: cannot be written ({error}), so no private step is taken"
            ) from error
