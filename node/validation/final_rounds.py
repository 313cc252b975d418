"""`validation.final_rounds`: after the scores are known, the models also learn the rows that were held out.

Like a verdict, this follows the last checkpoint and report. So a resumed or extended run starts from the
model that was scored, and these rounds are outside the simulated time and energy.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import replace

import torch

from node.aggregation.collective.calls import Call, Meeting
from node.learning.global_state.seeded import seed_generators
from node.learning.model.flat_model import FlatModel
from node.learning.source import Share
from node.learning.task import Task
from node.learning.training import Trainer
from node.rounds.averager import Averager
from protocol.experiment.participation import learners
from protocol.experiment.sections.learning import Training
from protocol.host.notes import warn
from protocol.random_streams import Purpose, sub_seed
from protocol.wire.messages.from_coordinator import Welcome
from protocol.wire.notice import Position

FIRST_CALL = 2
"""The number of the first exact average among the collective calls after the last round. It is fixed, since
a resumed run skips the two calls before it: validation and the final average."""


def for_fine_tuning(training: Training) -> Training:
    """Return the settings that continue a trained model: half the learning rate, decaying to the end."""
    slower = {"learning_rate": training.learning_rate / 2, "schedule": "cosine", "warmup_steps": 0}
    return training.model_copy(update=slower)


class AllRows:
    """Takes the local steps of the final rounds, with an optimiser of its own."""

    def __init__(self, welcome: Welcome, model: FlatModel, share: Share, task: Task) -> None:
        assert share.all_rows is not None
        experiment = welcome.experiment
        training = for_fine_tuning(experiment.training)
        seed = sub_seed(experiment.seed, Purpose.VALIDATION, a=1 + welcome.device)
        seed_generators(seed)  # so that a resumed run has the same dropout
        torch.cuda.manual_seed_all(seed)
        self._num_steps = training.steps_per_round(len(share.all_rows), welcome.device)
        self._trainer = Trainer(
            model,
            replace(share, train=share.all_rows, validation=None),
            training,
            task,
            seed=experiment.seed,
            device=welcome.device,
            num_rounds=experiment.validation.final_rounds,
            averages_exactly=True,
        )

    def train(self, round_: int) -> None:
        """Take the steps of one final round, counted from 0."""
        self._trainer.local_sgd(self._num_steps, round_=round_)


def train_together_(
    welcome: Welcome,
    averager: Averager,
    steps: AllRows,
    rounds_done: int,
    exchanging: Callable[[], AbstractContextManager[None]],
) -> int:
    """Train the common model on all rows, averaging exactly after each round.

    Returns the number of completed rounds. Raises Leave if the run is stopped.
    """
    experiment = welcome.experiment
    model = averager.model
    collective = averager.collective
    is_learner = welcome.device in learners(experiment)
    collective.weight = float(is_learner)  # also of a client, which otherwise leaves the model to its server
    collective.reducer.move_to(Position(rounds_done, FIRST_CALL))
    for round_ in range(experiment.validation.final_rounds):
        common = model.copy_state()
        is_complete = experiment.aggregation.kind == "none"
        try:
            if is_learner:
                steps.train(round_)
            if not is_complete:
                with exchanging():
                    met = collective.call(Call.EXACT)
                is_complete = isinstance(met, Meeting) and met.has_averaged
        finally:
            if not (is_complete and model.is_finite):
                model.load_state_dict(common)
                is_complete = False
        if not is_complete:
            warn(
                f"the model has had only {round_} of its {experiment.validation.final_rounds} final rounds, "
                "since devices were out of step, or training diverged"
            )
            return round_
        model.keep_variances_positive_()
    return experiment.validation.final_rounds
