"""Finds what the real network has done to a run: devices that were cut off, and links that were left out.

Rounds in messages count from 1.
"""

from collections.abc import Iterator
from math import isfinite

from coordinator.results.history.history import History
from coordinator.results.log.events import Died
from coordinator.results.log.real_totals import LoggedOutage, RealLinkTotals
from protocol.experiment.experiment import Experiment
from protocol.experiment.outages import is_planned, long_outage_rounds
from protocol.host.loss import Cause
from protocol.wording import first_few

CONNECTION_LOST: tuple[Cause, ...] = ("silent", "disconnected", "restarted")
"""Causes of deaths that a coordinator sees only by a device's connection."""
REMEDY = "check the connections of these hosts, and the relay"


def ended_exchange(run: History, experiment: Experiment) -> str:
    """Return the reason of invalidity if the real network has ended all exchange long before the end."""
    ongoing = {
        device: totals.real.outages[-1]
        for device, totals in enumerate(run.devices)
        if totals.real and totals.real.is_cut_off
    }
    if not ongoing:
        return ""
    # A device without an outage has exchanged to its last round, for all that is known.
    first_round = max(
        ongoing[device].first_round if device in ongoing else totals.last_round + 1
        for device, totals in enumerate(run.devices)
    )
    culprits = {
        end
        for device, outage in ongoing.items()
        for neighbour in _unreachable(run, experiment, device, outage)
        if _is_broken(run, experiment, device, neighbour)
        for end in (device, neighbour)
    }
    if not culprits or run.num_rounds - first_round < _long_rounds(run):
        return ""
    return (
        f"the network ended all exchange after round {first_round} of {run.num_rounds}, so devices "
        f"{first_few(sorted(culprits))} trained alone or were lost: {REMEDY}"
    )


def network_warnings(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Warn of devices that were cut off for long, and of links that missed many frames."""
    deadline_s = experiment.runtime.round_deadline_wall_s
    has_deadline = isfinite(deadline_s)
    if not (has_deadline or any(totals.real for totals in run.devices)):
        return ()
    cut_off = dict(_cut_off(run, experiment))
    devices = [f"device {device} {when}" for device, when in cut_off.items()]
    min_missing = 1 if has_deadline else _long_rounds(run)
    links = [
        f"{link.missing['wall']} of {link.missing.total()} from device {sender} to {receiver}"
        for (receiver, sender), link in sorted(run.links.items(), key=lambda one: -one[1].missing["wall"])
        if link.missing["wall"] >= min_missing
        and (has_deadline or (_real_link(run, receiver, sender) and not cut_off.keys() & {receiver, sender}))
        and not any(
            fault.hits(sender, receiver) or fault.hits(receiver, sender) for fault in experiment.fault
        )
    ]
    warnings = [f"cut off from all neighbours: {first_few(devices, 5)}; {REMEDY}"] if devices else []
    if links and has_deadline:
        warnings.append(
            f"runtime.round_deadline_wall_s = {deadline_s:g} dropped late frames: {first_few(links, 5)}; "
            "to mix them, raise it or use a smaller codec"
        )
    elif links:
        warnings.append(f"frames did not arrive in time: {first_few(links, 5)}; {REMEDY}")
    return tuple(warnings)


def is_only_slow(run: History, experiment: Experiment) -> bool:
    """Say whether `runtime.round_deadline_wall_s` has left out frames of a link that works."""
    return isfinite(experiment.runtime.round_deadline_wall_s) and any(
        link.missing["wall"] and not _is_broken(run, experiment, device, neighbour)
        for (device, neighbour), link in run.links.items()
    )


def _cut_off(run: History, experiment: Experiment) -> Iterator[tuple[int, str]]:
    """Yield each device that was cut off for long, and when."""
    absences = dict(run.longest_absences)
    for death in run.died:
        if run.num_rounds - death.rounds >= _long_rounds(run):
            absences[death.device] = death, run.num_rounds
    # Late frames have a warning of their own.
    has_deadline = isfinite(experiment.runtime.round_deadline_wall_s)
    for device, totals in enumerate(run.devices):
        outages = totals.real.outages if totals.real else []
        long = [
            one
            for one in outages
            if any(
                not has_deadline or _is_broken(run, experiment, device, neighbour)
                for neighbour in _unreachable(run, experiment, device, one)
            )
        ]
        if long:
            one = max(long, key=lambda one: one.last_round - one.first_round)
            others = f" (the longest of {len(long)} outages)" if len(long) > 1 else ""
            yield device, f"in rounds {one.first_round + 1} to {one.last_round + 1}{others}"
        elif device in absences:
            death, end = absences[device]
            if end - death.rounds >= _long_rounds(run) and _is_unexplained(run, experiment, death):
                until = "" if death in run.died else f" until round {end}"
                other_cause = "its host was off" if death.cause == "silent" else "its process ended"
                yield device, f"after round {death.rounds}{until} (or {other_cause})"


def _unreachable(run: History, experiment: Experiment, device: int, outage: LoggedOutage) -> list[int]:
    """Return the neighbours on other hosts that were missing for long in an outage, and not by plan."""
    vanished, long_rounds = _vanished(run, experiment), _long_rounds(run)
    return [
        neighbour
        for neighbour, num_silent in outage.silent.items()
        if num_silent + outage.dead[neighbour] * (neighbour in vanished) >= long_rounds
        and _real_link(run, device, neighbour)
        and not is_planned(experiment, device, neighbour, outage.first_round)
    ]


def _is_broken(run: History, experiment: Experiment, device: int, neighbour: int) -> bool:
    """Say whether it is due to the network that a neighbour's frames are missing at the end."""
    link = _real_link(run, device, neighbour)
    if link is None or neighbour in _vanished(run, experiment):
        return link is not None
    if neighbour in {event.device for event in run.died} | {event.device for event in run.left}:
        return False
    return is_down(run, experiment, device, neighbour)


def is_down(run: History, experiment: Experiment, device: int, neighbour: int) -> bool:
    """Say whether it is due to the network that the frames of a living neighbour are missing."""
    if (link := _real_link(run, device, neighbour)) is None:
        return False
    # Over a link that works, frames can be late by a deadline, or out of step after a restart.
    has_restarted = run.incarnations[device] or run.incarnations[neighbour]
    return not (link.has_route and (has_restarted or isfinite(experiment.runtime.round_deadline_wall_s)))


def _vanished(run: History, experiment: Experiment) -> dict[int, Died]:
    """Return the devices on other hosts that fell silent for good, and not by plan.

    A closed connection more likely means a crash, which leaves a run valid, as it does on one host.
    """
    silent = (death for death in run.died if death.cause == "silent")
    return {death.device: death for death in silent if _is_unexplained(run, experiment, death)}


def _is_unexplained(run: History, experiment: Experiment, death: Died) -> bool:
    """Say whether a device on another host was lost for a reason that the network may have caused."""
    is_paused = any(one.kind in ("pause", "slow") and death.device in one.devices for one in experiment.fault)
    is_planned = death.fault is not None or (is_paused and death.cause == "silent")
    return death.cause in CONNECTION_LOST and not is_planned and bool(run.devices[death.device].real)


def _real_link(run: History, device: int, neighbour: int) -> RealLinkTotals | None:
    real = run.devices[device].real
    return real.links.get(neighbour) if real else None


def _long_rounds(run: History) -> int:
    return long_outage_rounds(run.num_rounds)
