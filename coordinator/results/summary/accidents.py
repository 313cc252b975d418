"""Finds the losses of devices that no `[[fault]]` has planned, and that may have changed the results."""

from collections import Counter, defaultdict

from coordinator.results.history.history import History
from coordinator.results.log.events import Died
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts
from protocol.wording import name_devices


def accident_warnings(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Return a warning for each accident; the devices of a worker share theirs."""
    accidents = defaultdict[tuple[int, int], list[Died]](list)
    num_deaths = Counter[int]()
    for death in run.deaths:
        is_intended = death.cause == "stopped" or _is_planned(death, experiment)
        if not is_intended and (device_parts(experiment) or not death.is_undone):
            num_deaths[death.device] += 1
            worker = death.device // (run.started.devices_per_process or 1)
            accidents[worker, num_deaths[death.device]].append(death)
    return tuple(map(_describe, accidents.values()))


def _is_planned(death: Died, experiment: Experiment) -> bool:
    """Say whether a fault explains a death; a device can also be paused for too long, or return too late."""
    kinds = {fault.kind for fault in experiment.fault if death.device in fault.devices}
    is_signal = death.cause in ("killed", "terminated")
    return death.fault is not None or (not is_signal and bool(kinds & {"kill", "pause", "slow"}))


def _describe(deaths: list[Died]) -> str:
    first = deaths[0]
    why = "; the run went back to checkpoints, which may lack the state of custom code" * first.is_undone
    return (
        f"the loss of {name_devices([death.device for death in deaths])} after round {first.rounds} "
        f"({first.reason}) may have changed the results{why}"
    )
