"""Finds the stragglers of a run, and what its sites have waited for: slow steps, other work, or the links.

Only sites get remedies, since simulated devices share the cores of a host.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from math import isfinite
from statistics import fmean, median, median_low

from pydantic import ValidationError

from coordinator.results.history.history import History
from coordinator.results.log.totals import DeviceTotals
from coordinator.results.summary.waiting import DeviceTime, Stragglers, Waiting
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import inactive
from protocol.radio.hardware import fleet
from protocol.radio.simulated_costs import shows_simulated_costs
from protocol.wire.messages.from_device import Stages
from protocol.wording import duration, name_devices

MIN_SHARE = 0.3
"""Share of their time that sites must lose by one cause for the summary to name it."""
MIN_LINK_SHARE = 0.5
"""The same for the links. It is higher, since sites that share a busy host also wait for its cores."""
MIN_LOST_WALL_S = 2.0
"""Least time that each of them must lose in the whole run."""
SLOW_RATIO = 1.5
"""How many times as long as a fast site a slow one works."""
MIN_FAST_SHARE = 1 / 4
"""Share of the sites that must be fast: one fast site among many is no reason to cut the steps of all."""
MIN_ROUNDS = 5
"""In fewer rounds, the single transfer by which a slow uplink delays the others would look like work."""
MIN_TIMED_STEPS = 2
"""A device may take so many steps in a round, however short its time limit is."""


@dataclass(frozen=True)
class _Gap:
    """Slow devices, and the fast ones that wait for them; seconds are per round."""

    slow: list[int]
    fast: list[int]
    slow_wall_s: float
    fast_wall_s: float
    wait_share: float

    def __str__(self) -> str:
        slow = name_devices(self.slow)
        return f"{name_devices(self.fast)} waited {self.wait_share:.0%} of the time, mostly for {slow}"


def waiting_of(run: History, experiment: Experiment) -> Waiting | None:
    """Return the times of a run at sites or with timed rounds, and their causes; None for any other run."""
    started = run.started
    training = experiment.training
    if experiment.is_evaluation or not run.num_reports or not (started.at_sites or training.is_timed):
        return None
    pids = [pid for pid in run.pids if pid]
    take_turns = not started.at_sites and len(set(pids)) < len(pids)
    times = {d: _time_of(d, one, take_turns) for d, one in enumerate(run.devices) if one.num_rounds}
    note = (
        f"training.local_wall_s = {training.local_wall_s:g}: the number of local steps depends on the speed "
        "of each device, so this run does not repeat bit for bit"
    )
    waiting = Waiting(devices=tuple(times.values()), notes=(note,) * training.is_timed)
    if not started.at_sites or started.clock == "paced":  # a paced device waits for its simulated clock
        return waiting
    value = None
    findings = []
    train_wall_s = {d: median(one.values) for d, one in run.round_times.train_wall_s.items()}
    gap = _find_gap(train_wall_s, times)
    if gap and not _had_time_for_all_steps(gap, times, experiment):
        value = _useful_limit(gap, run, experiment)
        findings.append(_explain_steps(gap, value, experiment))
    elif gap := gap or _find_gap(_busy_wall_s(run, times), times):
        findings.append(_explain_other_work(gap, experiment))
    findings += _explain_links(run, times)
    found = {
        "slow_devices": tuple(gap.slow if gap else ()),
        "suggested_local_wall_s": value,
        "findings": tuple(findings),
    }
    return waiting.model_copy(update=found)


def stragglers_of(run: History, experiment: Experiment, waiting: Waiting | None) -> Stragglers:
    """Return the devices that are slow by their modelled hardware, by an injected fault, or on their host.

    Devices are compared by the local steps that the settings give them. A device is therefore not slower
    because it was sampled more often, slept less, or stood in for larger clients.
    """
    samples = enumerate(run.started.num_samples)
    steps = {d: experiment.training.steps_per_round(n, d) for d, n in samples if run.devices[d].local_steps}
    simulated = _slow_in_simulation(run, experiment, steps)
    findings = []
    if simulated:
        findings.append(
            f"the local steps of {name_devices(simulated)} take up to {max(simulated.values()):.1f} times as "
            "long in simulated time as those of the median device"
        )
    delays = {k for k, fault in enumerate(experiment.fault) if fault.kind in ("slow", "pause")}
    delayed = [d for d, one in enumerate(run.devices) if one.faults & delays]
    if delayed:
        findings.append(f"an injected fault has delayed {name_devices(delayed)} in wall-clock time")
    on_host: tuple[int, ...] = ()
    if waiting and run.started.at_sites:
        on_host = waiting.slow_devices
        findings += waiting.findings
    elif gap := _slow_on_host(run, steps):
        on_host = tuple(gap.slow)
        findings.append(str(gap))
    devices = tuple(sorted({*simulated, *delayed, *on_host}))
    return Stragglers(devices=devices, simulated=tuple(simulated), findings=tuple(findings))


def _slow_in_simulation(run: History, experiment: Experiment, steps: Mapping[int, int]) -> dict[int, float]:
    """Return the devices whose steps take long in simulated time, with the ratio to the median device."""
    has_clock = run.started.clock != "wall" and shows_simulated_costs(
        experiment, at_sites=run.started.at_sites
    )
    if not has_clock or experiment.training.is_adaptive:  # slow devices then choose fewer steps
        return {}
    air_s = {d: steps[d] * own.local_step_air_s for d, own in enumerate(fleet(experiment)) if d in steps}
    usual_s = median_low(air_s.values() or [0.0])
    return {d: own_s / usual_s for d, own_s in air_s.items() if own_s >= SLOW_RATIO * usual_s > 0}


def _slow_on_host(run: History, steps: Mapping[int, int]) -> _Gap | None:
    """Return the devices whose steps take long in wall-clock time.

    Waiting for the turns of a worker's other devices counts too, since a straggler must explain most of it.
    """
    times, work_wall_s = {}, {}
    for device, num_steps in steps.items():
        own = _time_of(device, run.devices[device], take_turns=False)
        work_wall_s[device] = num_steps * own.train_wall_s / own.local_steps
        # Nobody waits for a device in the rounds in which it rests.
        times[device] = own.model_copy(update={"rounds": own.local_steps // num_steps})
    return _find_gap(work_wall_s, times)


def _stages(totals: DeviceTotals) -> dict[str, float]:
    return dict(zip(Stages.model_fields, totals.stages_wall_s, strict=False))  # early logs lack the last one


def _time_of(device: int, totals: DeviceTotals, take_turns: bool) -> DeviceTime:
    stages = _stages(totals)
    return DeviceTime(
        device=device,
        rounds=totals.num_rounds,
        local_steps=totals.local_steps or 0,
        wall_s=totals.wall_s,
        train_wall_s=stages["train"],
        wait_wall_s=None if take_turns else stages["wait"],
    )


def _find_gap(work_wall_s: Mapping[int, float], times: Mapping[int, DeviceTime]) -> _Gap | None:
    """Return the devices whose work per round has kept others waiting for long, if there are any."""
    longest_wall_s = max(work_wall_s.values(), default=0.0)
    fast = sorted(d for d, own in work_wall_s.items() if SLOW_RATIO * own < longest_wall_s)
    if not fast or len(fast) < MIN_FAST_SHARE * len(work_wall_s):
        return None
    fast_wall_s = median(work_wall_s[d] for d in fast)
    slow = sorted(work_wall_s.keys() - set(fast))
    # A site that was slow for a few rounds, and then lost, has not cost the others much.
    lead_wall_s = max((work_wall_s[d] - fast_wall_s) * times[d].rounds for d in slow)
    waited_wall_s = fmean(times[d].wait_wall_s or 0.0 for d in fast)
    wall_s = fmean(times[d].wall_s for d in fast)
    if min(lead_wall_s, waited_wall_s) < max(MIN_LOST_WALL_S, MIN_SHARE * wall_s, waited_wall_s / 2):
        return None
    return _Gap(slow, fast, longest_wall_s, fast_wall_s, waited_wall_s / wall_s)


def _had_time_for_all_steps(gap: _Gap, times: Mapping[int, DeviceTime], experiment: Experiment) -> bool:
    """Return whether slow scripts overran the time limit without losing steps: it ignores evaluations."""
    steps = {d: times[d].local_steps / times[d].rounds for d in (*gap.slow, *gap.fast)}
    fewest = min(steps[d] for d in gap.slow)
    has_all = SLOW_RATIO * fewest > max(steps.values()) and fewest > MIN_TIMED_STEPS
    return (
        experiment.has_script and has_all and gap.slow_wall_s > SLOW_RATIO * experiment.training.local_wall_s
    )


def _busy_wall_s(run: History, times: Mapping[int, DeviceTime]) -> dict[int, float]:
    """Return the mean time per round in which each device did not wait, if all did the same rounds.

    Their rounds then took equally long, so any time that a device has not measured went into evaluations.
    """
    trained = [times[d] for d in run.round_times.train_wall_s]
    rounds = {one.rounds for one in trained}
    has_rested = any(one.device in run.round_times.rested for one in trained)
    if len(rounds) != 1 or min(rounds) < MIN_ROUNDS or has_rested:
        return {}
    wall_s = max(one.wall_s for one in trained)
    stages = {one.device: _stages(run.devices[one.device]) for one in trained}
    return {d: (wall_s - own["wait"] - own["send"]) / times[d].rounds for d, own in stages.items()}


def _useful_limit(gap: _Gap, run: History, experiment: Experiment) -> float | None:
    """Return the time of the fast devices' steps, if that limit is allowed and would shorten the rounds."""
    value = float(f"{gap.fast_wall_s:.2g}")
    step_wall_s = max(median(run.round_times.step_wall_s[d].values) for d in gap.slow)
    if SLOW_RATIO * step_wall_s >= gap.slow_wall_s or SLOW_RATIO * value >= experiment.training.local_wall_s:
        return None
    return value if _accepts(experiment, "training", "local_wall_s", value) else None


def _accepts(experiment: Experiment, section: str, name: str, value: float) -> bool:
    """Return whether an experiment would be valid with another value of a setting, and would use it."""
    settings = experiment.model_dump()
    settings[section][name] = value
    try:
        return inactive(Experiment.model_validate(settings), f"{section}.{name}") is None
    except ValidationError, BadInput:
        return False


def _explain_steps(gap: _Gap, value: float | None, experiment: Experiment) -> str:
    remedies = []
    if value is not None:
        remedies.append(f"set training.local_wall_s = {value:g}, so that slow devices take fewer steps")
    elif experiment.training.is_timed:
        remedies.append("lower training.local_wall_s, unless a single step already exceeds it")
    num_servers = experiment.aggregation.num_servers
    may_skip = 0 < num_servers <= gap.slow[0] and not isfinite(experiment.runtime.round_deadline_wall_s)
    if may_skip and _accepts(experiment, "runtime", "round_deadline_wall_s", gap.slow_wall_s):
        remedies.append("set runtime.round_deadline_wall_s, so that the server leaves late updates out")
    remedy = ", or ".join(remedies) or "give slow devices smaller batches or faster hardware"
    if experiment.has_script:
        remedy += "; these times include any evaluation in a script, which no limit shortens"
    return (
        f"{gap}, whose local steps take {duration(gap.slow_wall_s)} per round instead of "
        f"{duration(gap.fast_wall_s)}; {remedy}"
    )


def _explain_other_work(gap: _Gap, experiment: Experiment) -> str:
    remedy = "raise training.evaluate_every or runtime.checkpoint_every"
    if experiment.has_script:
        remedy = "evaluate and save less often, or at all sites in the same rounds"
    return (
        f"{gap}, whose usual local steps do not explain this: {duration(gap.slow_wall_s - gap.fast_wall_s)} "
        f"more per round went into other work, such as evaluations, checkpoints or a slow start; {remedy}"
    )


def _explain_links(run: History, times: Mapping[int, DeviceTime]) -> list[str]:
    """Return a line if the usual round is much longer than any device's work, and all devices wait."""
    shares = run.round_times.link_shares.values
    least = min(times.values(), key=lambda one: one.wait_share or 0.0)
    share = median(shares) if shares else 0.0
    if share < MIN_LINK_SHARE or (least.wait_wall_s or 0.0) < max(MIN_LOST_WALL_S, MIN_SHARE * least.wall_s):
        return []
    return [
        f"all devices waited for the links, which took {share:.0%} of a round; raise training.local_steps, "
        "or send fewer bytes (hearsay docs compression)"
    ]
