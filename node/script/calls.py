"""The collective calls of a script: it follows the rounds of longer loops until all devices have called."""

from collections.abc import Callable
from dataclasses import dataclass, field

from node.aggregation.collective.calls import Call, Meeting
from node.aggregation.collective.reduction import Reducer
from protocol.errors import BadInput
from protocol.experiment.checks.traits import EXACT_AVERAGE, breaking
from protocol.experiment.experiment import Experiment
from protocol.host.notes import say, warn
from protocol.wire.notice import Activity, Notice, Status

CALL_NAMES = {
    Call.MEAN: "peer.mean()",
    Call.AVERAGE: "peer.average()",
    Call.EXACT: "peer.average(exact=True)",
    Call.LEAVE: "the end of its loop",
}
AT_EPOCH = 2**36
"""At the end of an epoch of `peer.epochs`, a device announces its number plus this one as its steps."""
IN_EPOCHS = 2 * AT_EPOCH
"""Its other calls add this to the steps. A meeting shows the maximum, and so whether all end an epoch."""


def require_exact_average(experiment: Experiment) -> None:
    """Raise BadInput if a setting rules out an exact average."""
    if experiment.aggregation.kind != "none":
        for part, trait in breaking(experiment, *EXACT_AVERAGE.needs):
            raise BadInput(
                f"{CALL_NAMES[Call.EXACT]}: needs {trait.text}, so it cannot be combined with "
                f"{part.setting(experiment)}; call peer.average(), or {part.advice}"
            )


@dataclass
class ScriptCalls:
    """Matches the calls of one script with those of the others, and names devices that omit one."""

    device: int
    reducer: Reducer
    meet: Callable[[Call, float], Meeting | dict[int, Notice]]
    end_round: Callable[[], None]
    _told: set[object] = field(default_factory=set)

    def announce(self, activity: Activity) -> None:
        """Record that this script does more than whole rounds from now on."""
        if self.reducer.activity is Activity.TRAINING:
            self.reducer.activity, self.reducer.active_since = activity, self.reducer.position.round

    def call(self, call: Call, value: float = 0.0) -> Meeting | None:
        """Wait until a call is served; None if a finished device need not wait. Raises Leave."""
        may_leave = self.reducer.activity is Activity.FINISHED
        while True:
            outcome = self.meet(call, value)
            if isinstance(outcome, Meeting):
                if min(outcome.callers) is call:
                    self._name_absent(call, outcome)
                    return outcome
            else:
                activities = {notice.activity for notice in outcome.values()}
                if may_leave and Activity.TRAINING in activities and Activity.COLLECTIVE not in activities:
                    return None  # loops of whole rounds continue without a finished device
                if call is not Call.LEAVE and self._is_new("follows"):
                    ahead = min(device for device, one in outcome.items() if one.status is Status.PASSED)
                    say(
                        f"device {self.device} waits in {CALL_NAMES[call]}, while device {ahead} exchanges "
                        "another round; it takes part without steps until all devices have made that call"
                    )
                self.end_round()
            may_leave = False

    def _name_absent(self, call: Call, meeting: Meeting) -> None:
        """Name a device in another call; one with fewer steps may only have a shorter loop."""
        own_steps = meeting.callers[call][0]
        for other, (num_steps, device) in meeting.callers.items():
            is_rejoining = num_steps < AT_EPOCH <= own_steps
            has_left_loop = AT_EPOCH <= own_steps < IN_EPOCHS
            if is_rejoining or has_left_loop:
                continue
            has_omitted = num_steps >= own_steps
            if other is not call and self._is_new((other, call, has_omitted)):
                line = f"device {device} reached {CALL_NAMES[other]} while others called {CALL_NAMES[call]}"
                if has_omitted:
                    warn(f"{line}; calls are matched by their order, so make the same ones on all devices")
                else:
                    say(f"{line}; it has taken fewer steps")

    def _is_new(self, topic: object) -> bool:
        is_new = topic not in self._told
        self._told.add(topic)
        return is_new
