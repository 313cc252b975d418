"""Checks whether the results of a run are valid: the `invalid_reason` of its summary.

Each kind of reason has one function, and `invalid_reasons` lists all of them.
"""
# See docs/decisions/results.md#invalid-results

from collections.abc import Iterator, Sequence
from contextlib import suppress
from math import inf, isfinite
from pathlib import Path

from coordinator.results.history.energy_totals import by_device
from coordinator.results.history.history import History
from coordinator.results.summary.analog_costs import noise_warnings, power_warnings
from coordinator.results.summary.evaluation_cost import slow_evaluation_warnings
from coordinator.results.summary.frame_sizes import frame_size_warnings
from coordinator.results.summary.loop_lengths import loop_warnings
from coordinator.results.summary.majority import majority_warnings
from coordinator.results.summary.outages import ended_exchange, is_only_slow, network_warnings
from coordinator.results.summary.pacing import late_round_warnings, missed_deadlines
from coordinator.results.summary.reach import network_separation, reach_warnings
from coordinator.results.summary.unspent import unspent_budgets_of_run
from protocol.components.loader import short
from protocol.data.epsilon_caveats import epsilon_caveats
from protocol.data.stored import read_schema
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.checks.traits import final_average_advice
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, has_stale_clients
from protocol.experiment.sections.learning import EQUAL_REWARDS
from protocol.host.storage.run_files import privacy_file
from protocol.radio.hardware import hardware
from protocol.stored.privacy_spent import PrivacySpent, read_privacy_spent
from protocol.wording import first_few, name_devices

MIN_MEETINGS = 3
"""Silent rounds of a changing link that show a fault of its own: one pause of a device can silence fewer."""


def invalid_reasons(run: History, experiment: Experiment) -> list[str]:
    """Return one sentence for each reason; empty for a valid run."""
    reasons = (
        _failure(run),
        missed_deadlines(run, experiment),
        _silent_links(run, experiment)
        or _no_exchange(run, experiment)
        or ended_exchange(run, experiment)
        or network_separation(run, experiment),
        _divergence(run, experiment),
    )
    return [reason for reason in reasons if reason]


def late_warnings(run: History, experiment: Experiment, *, of_scores: bool = True) -> tuple[str, ...]:
    """Return what only the rounds have shown to be wrong with a run that is valid."""
    if experiment.is_evaluation:
        untested = {device for device, rows in enumerate(run.started.num_test) if not rows} - run.missing
        unscored = [k for k, one in enumerate(run.devices) if not (one.metrics or k in untested)]
        line = "no scores of {}: absent, refused, lost or stopped, or withheld by a site policy"
        return (line.format(name_devices(unscored)),) if unscored else ()
    return (
        *(reach_warnings(run, experiment) if of_scores else ()),
        *network_warnings(run, experiment),
        *missing_models(run.ended.without_model),
        *(_unscored_sites(run, experiment) if of_scores else ()),
        *_equal_rewards(run, experiment),
        *_no_rounds(run, experiment),
        *_spent_server(run, experiment),
        *_reserved_lowest_rate(run, experiment),
        *unspent_budgets_of_run(run, experiment),
        *(noise_warnings(run, experiment) if of_scores else ()),
        *power_warnings(run),
        *frame_size_warnings(run, experiment),
        *loop_warnings(run, experiment),
        *slow_evaluation_warnings(run, experiment),
        *late_round_warnings(run, experiment),
        *(_values_out_of_range(run, experiment) or _unmixed_packets(run)),
        *(majority_warnings(run, experiment) if of_scores and experiment.training.local_steps != 0 else ()),
    )


def _unscored_sites(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Warn if the scores lack the test sets of clients that have not received the server's last model."""
    has_own_tests = experiment.data.has_own_test_files or run.started.client_names
    if experiment.aggregation.final_average or not (has_own_tests and has_stale_clients(experiment)):
        return ()
    num_scored = len(run.last_values(run.started.score.name))
    num_test = run.started.num_test
    num_sites = sum(not num_test or num_test[device] > 0 for device in run.honest(run.survivors))
    if not 0 < num_scored < num_sites:
        return ()
    return (
        f"the scores cover the test sets of only {num_scored} of {num_sites} sites, since the others keep "
        f"theirs or lack the last model; name a common data.test_file{final_average_advice(experiment)}",
    )


def missing_models(devices: Sequence[int]) -> tuple[str, ...]:
    """Warn of each device that had not stored its model when the run ended."""
    return tuple(
        f"device {device} could not store its model; free disk space on its host: a site that still runs "
        "then stores it, or else hearsay resume repeats the last rounds"
        for device in devices
    )


def _no_rounds(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Warn of scripts whose loops ended before their first exchange."""
    idle = sorted(device for device in run.finished if not run.devices[device].num_rounds)
    if not idle:
        return ()
    return (
        f"{len(idle)} of {run.num_devices} scripts never averaged, the first on device {idle[0]}; call "
        f"peer.step() after each step of the optimiser, at least training.local_steps = "
        f"{experiment.training.local_steps} times",
    )


def _spent_server(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Say why a run has ended early if the budget of its server did not last."""
    return tuple(
        f"the run ended after {left.rounds} of {experiment.rounds} rounds, because device {SERVER}, the "
        f"server, left: {left.reason}; a list in budget.joules or budget.seconds can give it more"
        for left in run.left
        if experiment.aggregation.kind == "server" and left.device == SERVER
        if left.rounds < experiment.rounds and not experiment.validation.is_on
    )


def _reserved_lowest_rate(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Say why devices have left with most of their energy, if the rate follows the capacity."""
    budget = experiment.budget
    if not experiment.radio.has_idealised_rate or {"seconds", "run_seconds"} & set(budget.limited):
        return ()
    spent = by_device(run.devices)
    early = [one.device for one in run.left if one.rounds < experiment.rounds]
    rich = [one for one in early if 2 * spent[one].total < hardware(experiment, one).budget_j < inf]
    has_other_end = experiment.validation.is_on or (
        experiment.aggregation.num_servers and SERVER in early and SERVER not in rich
    )
    if not rich or has_other_end:
        return ()
    shorter = ", or let the method declare shorter messages" * is_custom(experiment.aggregation.method)
    return (
        f"{name_devices(sorted(rich))} left with most of the energy unspent, since a budget reserves an "
        f"exchange at radio.spectral_efficiency = {experiment.radio.spectral_efficiency:g}; raise that "
        f"lowest rate{shorter}",
    )


def _values_out_of_range(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Warn if the codec of an honest device could not represent some values."""
    count = sum(run.devices[device].values_out_of_range for device in run.honest(range(run.num_devices)))
    if not count:
        return ()
    kind = experiment.codec.kind
    clips_at = experiment.codec.spec.clips_at
    fate = "were lost next to much larger ones"
    if clips_at is not None:
        fate = f"were clipped at {clips_at:,g}"
    return (
        f"codec.kind = {short(kind)} could not represent {count:,} of the values sent: they {fate}; use "
        'codec.kind = "float32", keep tensors with large values in model.local, or standardise the data',
    )


def _unmixed_packets(run: History) -> tuple[str, ...]:
    """Warn of packets that were not finite, unless a divergence or an attack explains them."""
    count = sum(link.packets_not_finite for link in run.links.values())
    if not count or run.diverged or run.started.attackers:
        return ()
    return (
        f"{count:,} packets were not mixed, since finite values became infinite or NaN in their encoding; "
        'use codec.kind = "float32" with a digital radio, or keep tensors with large values in model.local',
    )


def _equal_rewards(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Warn if GRPO never saw different rewards."""
    shares = {one.metrics[EQUAL_REWARDS] for one in run.devices if EQUAL_REWARDS in one.metrics}
    if experiment.task.kind != "grpo" or shares != {1}:
        return ()
    return (
        "all completions of each prompt had the same reward, so GRPO had nothing to learn from; begin with "
        "task.kind = solutions, or let task.reward give partial credit",
    )


def privacy_spent(run_dir: Path, experiment: Experiment) -> list[PrivacySpent]:
    """Return what each device has spent; nothing without `[privacy]`. Raises BadInput."""
    private = range(experiment.devices if experiment.privacy.is_on else 0)
    return [read_privacy_spent(run_dir / privacy_file(device)) for device in private]


def caveats_of_run(run: History | None, experiment: Experiment, run_dir: Path) -> tuple[str, ...]:
    """Return why the epsilon of a run is no guarantee; nothing without `[privacy]`."""
    schema = None
    with suppress(BadInput):  # a caveat then says that the encoding is unknown
        schema = read_schema(run_dir) if experiment.privacy.is_on else None
    return epsilon_caveats(experiment, schema, run.started.num_samples if run else ())


def spent_budgets(spent: Sequence[PrivacySpent], experiment: Experiment) -> tuple[str, ...]:
    """Return a warning if the privacy budget ended the training of any device before the last round."""
    rounds = [one.ended_in_round + 1 for one in spent if one.ended_in_round is not None]
    if not rounds:
        return ()
    privacy = experiment.privacy
    limit = privacy.budget_setting if isfinite(privacy.budget) else "the epsilon of a site policy"
    why = ", since steps that were repeated after an interruption count again" * bool(privacy.epsilon)
    return (
        f"{limit} ended the training of {len(rounds)} of {len(spent)} devices, the first in round "
        f"{min(rounds)} of {experiment.rounds}{why}",
    )


def _failure(run: History) -> str:
    """Return the error of a failed run. Logs that lack it have the reason for the last loss of a device."""
    if run.ended.how != "failed":
        return ""
    lost = [f"device {death.device}: {death.reason}; " for death in run.deaths[-1:]]
    return "the run failed: " + (run.ended.failure or f"{''.join(lost)}see the logs of the devices")


def _silent_links(run: History, experiment: Experiment) -> str:
    """Check each direction of links between devices that never died: the host must have delivered a frame.

    A device that returned may be out of step with a neighbour to the end of a short run. A pause or a
    fault may hit all rounds in which a link is used: beside a tree, that is only while the tree is broken.
    """
    if isfinite(experiment.runtime.round_deadline_wall_s):  # leaving a slow link out is what it asks for
        return ""
    lost = {event.device for event in run.died} | run.incarnations.keys()
    # A run from before format 5 keeps its verdict: it has no reach that would show a separation.
    lost |= run.absent if run.influence.is_known else set()
    spares_rare_links = experiment.aggregation.is_scheduled and run.influence.is_known
    silent = sorted(
        (sender, receiver)
        for (receiver, sender), link in run.links.items()
        if link.is_silent
        and (not run.started.links_change or link.missing["wall"] >= MIN_MEETINGS)
        and (not spares_rare_links or 2 * link.missing["wall"] > run.num_rounds)
        and lost.isdisjoint((receiver, sender))
        and not any(fault.hits(sender, receiver) for fault in experiment.fault)
    )
    if not silent:
        return ""
    addresses = run.started.addresses or ("address unknown",) * run.num_devices
    ways = [f"from device {a} to {b} ({addresses[b]})" for a, b in silent]
    return (
        f"no frame arrived in any round {first_few(ways, 2)}: check routes and firewalls to these "
        f"addresses and to the relay (see --advertise and --port of the devices, and --relay-port)"
    )


def _no_exchange(run: History, experiment: Experiment) -> str:
    """Check that the host delivered some frame; what the modelled radio then loses is a result."""
    is_intended = experiment.aggregation.kind != "none" and run.num_devices > 1 and run.num_reports
    is_disturbed = run.links or run.died or run.absent or run.incarnations
    reasons = {reason for link in run.links.values() for reason in +link.missing}
    if not (is_intended and is_disturbed) or reasons - {"wall", "dead"} or is_only_slow(run, experiment):
        return ""
    if not run.died and (left := next((one for one in run.left if not one.rounds), None)):
        return f"no exchange took place, since device {left.device} left before its first: {left.reason}"
    if not (run.links or run.died or run.incarnations):
        return "no exchange took place, since no neighbour joined in time: raise runtime.start_devices"
    return (
        "no exchange took place, since all neighbours were dead or silent: see why devices were lost, or "
        f"raise runtime.liveness_wall_s (now {experiment.runtime.liveness_wall_s:g}) above the duration "
        "of one local step"
    )


def _divergence(run: History, experiment: Experiment) -> str:
    """Check honest devices for parameters and losses that are not finite; rounds count from 1."""
    diverged = [(run.diverged[device], device) for device in run.honest(run.diverged)]
    if not diverged or experiment.training.allow_divergence:
        return ""
    round_, device = min(diverged)
    of = "" if experiment.has_script else f" of {experiment.rounds}"
    attacked = "; if the attack is meant to do that, set training.allow_divergence" * bool(experiment.attack)
    return (
        f"training diverged on {len(diverged)} of {run.num_devices} devices, first on device {device} in "
        f"round {round_ + 1}{of}: parameters or losses are not finite; "
        f"lower {' or '.join(_what_diverges(experiment))}{attacked}"
    )


def _what_diverges(experiment: Experiment) -> Iterator[str]:
    """Yield every setting that can cause divergence, with its value."""
    training, radio = experiment.training, experiment.radio
    if experiment.has_script:
        yield "the script's learning rate"
    else:
        yield f"training.learning_rate (now {training.learning_rate:g})"
    if experiment.task.kind == "regression":
        yield "the labels, by dividing them by their typical size"
    if training.momentum:
        yield f"training.momentum (now {training.momentum:g})"
    if radio.kind == "digital" and radio.bad_packets == "accept":
        yield f"radio.max_abs_value (now {radio.max_abs_value:g}: wrong values up to this size are mixed)"
    if radio.kind == "analog":
        yield f"aggregation.step (now {experiment.aggregation.step:g}: it scales the noise of analog sums)"
