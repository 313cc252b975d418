"""What a plan must be told of a script, whose model and loop Hearsay does not know before it runs."""

from dataclasses import dataclass
from pathlib import Path

from coordinator.results.folder.run_folder import has_run
from coordinator.results.history.history import history
from coordinator.results.log.event_log import read_events
from protocol.errors import BadInput
from protocol.experiment.base.limits import MAX_ROUNDS
from protocol.experiment.cycles import FLOPS_PER_PARAMETER
from protocol.experiment.experiment import Experiment
from protocol.wire.node_calls import Description

USUAL_ROUNDS = 100
MAX_PARAMETERS = 10**11


@dataclass(frozen=True)
class ScriptSize:
    """The values that a script exchanges, and the rounds of its loop."""

    num_parameters: int
    rounds: int = USUAL_ROUNDS
    num_statistics: int = 0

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
        return cls(run.started.num_parameters, max(run.num_rounds, 1), run.started.num_statistics)

    def describe(self, experiment: Experiment) -> Description:
        """Return the description of a model of this size, with full batches; raises BadInput."""
        if experiment.codec.parameters != "all":
            raise BadInput(
                "codec.parameters: a frame then depends on the tensors of the script's model; leave it out, "
                "and plan with the parameters of one frame"
            )
        return Description(
            num_parameters=self.num_parameters,
            num_exchanged=self.num_parameters,
            num_statistics=self.num_statistics,
            parameters_norm_sq=0.0,
            flops_per_sample=FLOPS_PER_PARAMETER * self.num_parameters,
            num_train=0,
            num_test=0,
            samples_per_class=((experiment.training.batch_size,),) * experiment.devices,
        )
