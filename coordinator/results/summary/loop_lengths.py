"""The warnings about scripts whose loops have ended at different rounds."""

from collections import Counter
from math import isfinite

from coordinator.results.history.history import History
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import learners, num_chosen
from protocol.wording import name_devices

UNLIKELY = 1e-3
"""The probability below which chance does not explain a series of rounds without steps."""
MAX_SHARE_ALONE = 0.05
"""Share of its rounds that a script may take after all others have ended, without a warning."""
MAX_SHARE_MISSED = 0.1
"""Share of the longest loop by which another one may be shorter, without a warning."""


def loop_warnings(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Return the most important warning about the lengths of the loops, if any."""
    return _rounds_without_server(run, experiment) or _unequal_loops(run, experiment)


def _rounds_without_server(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Warn if the script of a server has ended before others."""
    ends = {
        device: run.finished.get(device, run.num_rounds)
        for device in range(experiment.aggregation.num_servers)
    }
    return tuple(
        f"the loop of device {device}, the server, ended after {rounds} of {run.num_rounds} rounds, so later "
        f"steps of the others were lost; call peer.average() after each loop, or give it the longest loop"
        for device, rounds in ends.items()
        if rounds < run.num_rounds
    )


def _unequal_loops(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Warn of scripts that stopped long before the last one, and of one that trained alone in the end."""
    idle = _rounds_after_loop(run, experiment)
    reached = {d: run.devices[d].last_round + 1 for d in run.survivors} | run.finished
    ends = {d: rounds - idle[d] for d, rounds in reached.items() if d in learners(experiment)}
    finished = sorted(ends.keys() & run.finished.keys() - {event.device for event in run.left})
    if len(ends) < 2 or not finished or experiment.aggregation.kind == "none":
        return ()
    *_, (second, _), (longest, last) = sorted((rounds, device) for device, rounds in ends.items())
    allowed = max(1, MAX_SHARE_MISSED * longest)
    early = {d: ends[d] for d in finished if longest - ends[d] > allowed}
    lines = []
    if early:
        when = " to ".join(map(str, sorted({min(early.values()), max(early.values())})))
        lines.append(
            f"{name_devices(list(early))} stopped training after {when} of {longest} rounds, so the final "
            f"model may have forgotten {'their' if len(early) > 1 else 'its'} data"
        )
    has_outlasted = experiment.aggregation.is_peer_to_peer and ends.keys() - {last} <= set(finished)
    if has_outlasted and longest - second > max(1, MAX_SHARE_ALONE * longest):
        lines.append(
            f"device {last} trained alone for its last {longest - second} of {longest} rounds, so its model "
            "may have drifted to its own data"
        )
    remedy = "give all loops the same length in steps, not epochs, and skip peer.round rounds after a restart"
    if experiment.training.is_timed:
        remedy = "give all loops the same length in rounds, as by while peer.round < N"
    return ("; ".join([*lines, remedy]),) if lines else ()


def _rounds_after_loop(run: History, experiment: Experiment) -> Counter[int]:
    """Return the last rounds without steps of each device, unless sleep or a server explains them."""
    aggregation = experiment.aggregation
    idle = run.idle_rounds - run.earlier_idle_rounds  # a smaller shard pauses in every epoch
    rest_share = experiment.graph.sleep_share
    if aggregation.kind == "server":
        if aggregation.server_skips_stragglers or isfinite(experiment.runtime.round_deadline_wall_s):
            return Counter()  # a late client rests until the server takes its update
        rest_share = 1 - (1 - rest_share) * num_chosen(experiment) / len(learners(experiment))
    return Counter({device: n for device, n in idle.items() if rest_share**n < UNLIKELY / run.num_devices})
