"""What a plan must be told of a script, whose model and loop Hearsay does not know before it runs."""

from dataclasses import dataclass
from pathlib import Path

from coordinator.results.folder.run_folder import has_run
from coordinator.results.history.history import History, history
from coordinator.results.log.event_log import read_events
from protocol.errors import BadInput
from protocol.experiment.base.limits import MAX_ROUNDS
from protocol.experiment.cycles import FLOPS_PER_PARAMETER
from protocol.experiment.experiment import Experiment
from protocol.stored.reading import stored_experiment
from protocol.wire.node_calls import Description

USUAL_ROUNDS = 100
MAX_PARAMETERS = 10**11


@dataclass(frozen=True)
class ScriptSize:
    """The values that a script exchanges, and the rounds of its loop."""

    num_parameters: int
    rounds: int = USUAL_ROUNDS
    num_statistics: int = 0
    flops_per_step: float = 0.0
    """The mean operations of a local step that an earlier run has counted; 0 if there are none."""

    def __post_init__(self) -> None:
        """Raise BadInput for numbers that no run has."""
        for name, value, most in (
            ("parameters", self.num_parameters, MAX_PARAMETERS),
            ("rounds", self.rounds, MAX_ROUNDS),
        ):
            if not isinstance(value, int) or not 1 <= value <= most:
                raise BadInput(f"{name} = {value}: expected a whole number from 1 to {most:,}")

    @classmethod
    def of_run(cls, folder: Path) -> "ScriptSize":
        """Return the size of an earlier run; raises BadInput or RunError."""
        if not has_run(folder):
            raise BadInput(f"--from {folder}: not the folder of a run; name one, as in runs/NAME")
        run = history(read_events(folder))
        flops_per_step = _counted_flops_per_step(run, stored_experiment(folder))
        started = run.started
        return cls(started.num_parameters, max(run.num_rounds, 1), started.num_statistics, flops_per_step)

    def describe(self, experiment: Experiment) -> Description:
        """Return the description of a model of this size, with full batches; raises BadInput."""
        if experiment.codec.parameters != "all":
            raise BadInput(
                "codec.parameters: a frame then depends on the tensors of the script's model; leave it out, "
                "and plan with the parameters of one frame"
            )
        counted = self.flops_per_step / experiment.training.batch_size
        return Description(
            num_parameters=self.num_parameters,
            num_exchanged=self.num_parameters,
            num_statistics=self.num_statistics,
            parameters_norm_sq=0.0,
            flops_per_sample=counted or FLOPS_PER_PARAMETER * self.num_parameters,
            num_train=0,
            num_test=0,
            samples_per_class=((experiment.training.batch_size,),) * experiment.devices,
        )


def _counted_flops_per_step(run: History, experiment: Experiment) -> float:
    """Return the mean number of FLOPs per local step in a run, or 0 if the run did not count FLOPs."""
    counted = [one for one in run.devices if one.counted_cycles]
    num_steps = sum(one.local_steps or 0 for one in counted)
    return sum(one.counted_cycles for one in counted) * experiment.device.flops_per_cycle / max(num_steps, 1)
