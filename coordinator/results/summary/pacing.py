"""Whether the host has kept up with a paced clock; if not, the wall-clock times of a run are too long."""

from coordinator.results.history.history import History
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.runtime import MAX_LATE_SHARE

MAX_MISSED = 0.01
"""Share of deadlines that a valid run with a paced clock may miss."""
MAX_LATE_ROUNDS = 1 / 3
"""With `device.compute = "wall"`: share of a device's rounds that may be late, where more than one is."""


def missed_deadlines(run: History, experiment: Experiment) -> str:
    """Return why a paced run is not valid; empty if it is, or if the clock is another one."""
    runtime = experiment.runtime
    if experiment.device.compute == "wall":
        late = _late_rounds(run, MAX_LATE_ROUNDS)
        remedy = f"more cores, fewer devices, or a runtime.time_scale above {runtime.time_scale:g}"
        if experiment.overlap_steps:
            remedy = "more cores or fewer devices"
        return late and f"{late}: this host simulates the channel more slowly than it runs; use {remedy}"
    missed = run.deadlines_missed
    # One deadline before each exchange and one at the end of the round; rounds with a schedule have no more.
    deadlines = (experiment.aggregation.gossip_steps + 1) * run.num_reports
    if runtime.clock != "paced" or missed <= MAX_MISSED * deadlines:
        return ""
    return (
        f"{missed} of {deadlines} deadlines were missed by more than {runtime.deadline_slack_wall_s:g} s: "
        f"this host is too slow for runtime.time_scale = {runtime.time_scale:g}, or the run was suspended "
        '(if local steps are slower than their model, set device.compute = "wall" to count real time)'
    )


def late_round_warnings(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Warn of late rounds that are too few to make a run with `device.compute = "wall"` invalid."""
    if experiment.device.compute != "wall" or _late_rounds(run, MAX_LATE_ROUNDS):
        return ()
    late = _late_rounds(run, MAX_MISSED)
    return (f"{late}; for exact wall-clock times, use an idle host or more cores",) if late else ()


def _late_rounds(run: History, max_share: float) -> str:
    """Describe the device with the most late rounds, if these are several and exceed a share of its own."""
    late = {
        device: one
        for device, one in enumerate(run.devices)
        if one.deadlines_missed > max(1, max_share * one.num_rounds)
    }
    if not late:
        return ""
    device, worst = max(late.items(), key=lambda item: item[1].deadlines_missed)
    return (
        f"{worst.deadlines_missed} of {worst.num_rounds} rounds of device {device} took over "
        f"{MAX_LATE_SHARE:.0%} longer than in simulated time"
    )
