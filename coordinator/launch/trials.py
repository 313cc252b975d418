"""The download and the trial of model and data before a run, which the runs of a study share."""

from collections import defaultdict
from collections.abc import Callable
from threading import Lock
from typing import Any

from protocol.components.loader import code_hash
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import by_section, device_parts


def trial_key(experiment: Experiment) -> object:
    """Return what the model, the data and the custom components of an experiment depend on; raises OSError.

    It omits the seed, the radio and the learning rate, since devices refuse bad values of these themselves.
    """
    parts = device_parts(experiment)
    training = experiment.training.model_copy(update={"learning_rate": 0.0})
    sections = sorted({"data", "model", "task", "privacy", *by_section(parts)} - {"training"})
    settings = tuple(getattr(experiment, section) for section in sections)
    return (
        experiment.devices,
        experiment.folder,
        experiment.may_use_gpus,
        training,
        settings,
        code_hash(parts),
    )


class Trials:
    """Remembers answers about experiments. Threads wait for an answer instead of asking for it again."""

    def __init__(self, *, remembers: bool = True) -> None:
        self._remembers = remembers
        self._answers: dict[object, Any] = {}
        self._locks: defaultdict[object, Lock] = defaultdict(Lock)
        self._lock = Lock()

    def ask[*Arguments, ResultT](
        self,
        question: Callable[[Experiment, *Arguments], ResultT],
        experiment: Experiment,
        *arguments: *Arguments,
    ) -> ResultT:
        """Call a function, unless it has succeeded for an experiment with the same `trial_key`."""
        if not self._remembers:
            return question(experiment, *arguments)
        key = question, trial_key(experiment)
        with self._lock:
            lock = self._locks[key]
        with lock:
            if key not in self._answers:
                self._answers[key] = question(experiment, *arguments)
            answer: ResultT = self._answers[key]
        return answer


SINGLE_RUN = Trials(remembers=False)
