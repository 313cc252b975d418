"""The default way of tuning: candidates are scored on some training rows, and reported runs keep all."""

from collections.abc import Iterable
from contextlib import suppress

from coordinator.launch.describe import describe_present
from hearsay.sweeps.tuning import cannot_hold_out
from protocol.errors import BadInput, RunError
from protocol.experiment.evaluation import evaluates_mean
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import learners

HOLDOUT = "data.holdout"
USUAL_FRACTION = 0.15
"""The fraction that tuning runs hold out unless the experiment sets one."""


def on_all_rows(experiment: Experiment) -> Experiment:
    """Return the experiment without `data.holdout`."""
    return experiment.model_copy(update={"data": experiment.data.model_copy(update={"holdout": 0.0})})


def check_spare_rows(runs: Iterable[Experiment]) -> None:
    """Open the data of tuning runs, and raise BadInput if they cannot do without their held-out rows."""
    distinct = {(run.data, learners(run), run.validation, evaluates_mean(run)): run for run in runs}
    for run in distinct.values():
        if not run.data.holdout:
            raise cannot_hold_out(f"a custom component takes {HOLDOUT}, unless you rename its parameter")
        # Any other fault is left to the runs, where it may concern only one candidate.
        if (fault := _fault(run)) and not _fault(on_all_rows(run)):
            raise cannot_hold_out(f"with {HOLDOUT} = {run.data.holdout:g}, {fault}")


def _fault(experiment: Experiment) -> str:
    with suppress(RunError):  # this host may be unable to tell, as before a download
        try:
            describe_present(experiment)
        except BadInput as error:
            return str(error)
    return ""
