"""What a script gives to `hearsay.join`, and what it learns of its run."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Self

from pydantic import BaseModel

from node.control.supervisor import Supervisor
from node.lifecycle.connecting import Session
from protocol.errors import HearsayError
from protocol.experiment.checks.traits import EXACT_AVERAGE, is_possible
from protocol.experiment.participation import has_stale_clients, may_rest
from protocol.experiment.sharding import Sharding
from protocol.wire.messages.from_device import Score


@dataclass(frozen=True)
class JoinArguments:
    """The arguments of `join` that describe the training. They have not been checked."""

    model: object
    optimiser: object
    score: Score
    state_keys: Sequence[str]
    """The entries of the optimiser's state that are averaged."""
    num_samples: object
    leave: Callable[[HearsayError], None]
    """A function that ends the script's part in the run because of an error, and then raises that error."""


class RunInfo(BaseModel, frozen=True):
    """What every process of a device needs to know of the run."""

    device: int
    sharding: Sharding
    local_steps: int
    batch_size: int
    can_average_exactly: bool
    may_rest: bool
    is_timed: bool
    overlaps: bool
    has_stale_clients: bool
    is_site: bool
    has_coordinator: bool

    @classmethod
    def of(cls, session: Session[Supervisor]) -> Self:
        """Return that of the process which has joined."""
        experiment = session.welcome.experiment
        return cls(
            device=session.welcome.device,
            sharding=Sharding.of(experiment),
            local_steps=experiment.training.nominal_local_steps,
            batch_size=experiment.training.batch_size,
            can_average_exactly=is_possible(EXACT_AVERAGE, experiment),
            may_rest=may_rest(experiment),
            is_timed=experiment.training.is_timed,
            overlaps=experiment.overlap_steps > 0,
            has_stale_clients=has_stale_clients(experiment),
            is_site=session.place.is_site,
            has_coordinator=session.coordinator is not None,
        )


def is_deliberate(error: BaseException) -> bool:
    """Say whether the script has ended its loop by `sys.exit()` without an error."""
    return isinstance(error, SystemExit) and not error.code
