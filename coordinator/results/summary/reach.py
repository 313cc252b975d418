"""Checks that the devices of a run have learned from each other. Rounds in messages count from 1."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence

from coordinator.results.history.history import History
from coordinator.results.models import Strict
from coordinator.results.summary.dead_links import explain_losses
from coordinator.results.summary.outages import REMEDY
from coordinator.results.summary.separation import MEETINGS, MIN_FAILURES, Cause, Link, Separation
from coordinator.results.summary.unused_updates import unused_updates_of_run
from protocol.components.loader import short
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import ROBUST_RULES, neighbours_needed
from protocol.policy.reserves import worst_cases
from protocol.wording import first_few, name_devices

_CAUSES: dict[Cause, str] = {
    "network": "the real network delivered no frames on {links}; " + REMEDY,
    "host": "no frames arrived in time on {links}; see the devices' logs, or raise runtime.liveness_wall_s",
    "wall_deadline": "all frames were late on {links}; raise runtime.round_deadline_wall_s",
    "outage": "mixing has not resumed on {links} after an outage or a restart; raise rounds",
    "fault": "a planned fault cut {links}",
    "lost": "lost or absent devices cut {links}; restart them{denser}",
    "budget": "devices with spent budgets cut {links}; raise their budgets{denser}",
    "ended": "scripts that ended early cut {links}; give all loops the same length",
    "radio": "the radio lost every packet on {links}; {stronger}",
    "not_finite": 'no finite values arrived on {links}; use codec.kind = "float32"',
    "late": "all frames were late in simulated time on {links}; allow more time, or use a smaller codec",
    "unused": "no values were used on {links}; {remedy}",
}


class Reach(Strict):
    """How far the training of the devices has spread."""

    devices: tuple[int, ...]
    """For each device: the number of devices whose data can have influenced its model, itself included."""
    last_mixed_round: tuple[int | None, ...]
    """For each device: the last round, from 0, in which it mixed values of others; None if it never did."""
    warnings: tuple[str, ...]
    """Those of the run's warnings that say that devices did not learn together."""


def reach_of(run: History, experiment: Experiment) -> Reach | None:
    """Return the reach of a run; None if some of its rounds were logged before format 5."""
    if not run.influence.is_known:
        return None
    last = [None if one.last_mixed_round < 0 else one.last_mixed_round for one in run.devices]
    own = [run.influence.of(d) & (1 << d if round_ is None else -1) for d, round_ in enumerate(last)]
    sets, rounds = own.copy(), run.ended.rounds
    for edge in run.started.edges if run.arrivals else ():
        for taker, donor in (edge.devices, edge.devices[::-1]):
            # A device that arrives after the last round copies a final model, and has no report to say so.
            if taker in run.arrivals and rounds[taker] > run.devices[taker].last_round + 1:
                sets[taker] |= own[donor]
    return Reach(
        devices=tuple(one.bit_count() for one in sets),
        last_mixed_round=tuple(last),
        warnings=reach_warnings(run, experiment),
    )


def reach_warnings(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Warn of devices that never contributed, of separated groups, and of mixing without an effect."""
    # Early in a run, a policy or a schedule may not have come to a link yet.
    is_early = not run.has_ended and 2 * run.num_rounds <= _planned_rounds(run, experiment)
    of_settings = () if is_early else tuple(unused_updates_of_run(run, experiment))
    if not _can_judge(run, experiment):
        return of_settings
    if not any(one.local_steps for one in run.devices):
        return (f"no device trained in any round: {_why_untrained(run, experiment, 0)}",)
    separation = Separation(run, experiment)
    # Plans give these warnings too, and they name the setting that causes such cuts.
    explained = ["late", "unused"] * bool(of_settings) + ["unused"] * is_early
    explained += ["ended"] * bool(experiment.aggregation.num_servers)
    cuts = {link: cause for link, cause in separation.cuts.items() if cause not in explained}
    idle = {} if is_early else _idle_devices(run, experiment, separation, cuts)
    lines = [
        f"{name_devices(devices)} never contributed to another model: {why}" for why, devices in idle.items()
    ]
    if groups := separation.groups(cuts, without=[device for one in idle.values() for device in one]):
        lines.append(_describe(run, experiment, separation, groups, cuts))
    elif len(alone := run.stayed) == 1 and not idle and (own := [one for one in cuts if one[0] in alone]):
        since = f"round {run.devices[alone[0]].last_mixed_round + 1} of {run.num_rounds}"
        lines.append(
            f"{name_devices(alone)} trained alone after {since}: {_explain(run, experiment, separation, own)}"
        )
    return (*of_settings, *lines, *_without_effect(run, experiment, separation))


def network_separation(run: History, experiment: Experiment) -> str:
    """Return the reason of invalidity if the real network alone has separated living devices to the end."""
    if not (any(one.real for one in run.devices) and _can_judge(run, experiment)):
        return ""
    separation = Separation(run, experiment)
    cuts = [link for link, cause in separation.cuts.items() if cause == "network"]
    groups = separation.groups(cuts, among_living=True)
    return _describe(run, experiment, separation, groups, cuts) if groups else ""


def _planned_rounds(run: History, experiment: Experiment) -> int:
    """Return the rounds of the whole run; scripts and budgets decide them only as the last device ends."""
    ends = (*run.finished.values(), *(event.rounds for event in run.left))
    return max(ends) if ends and len(ends) >= len(run.survivors) else experiment.rounds


def _can_judge(run: History, experiment: Experiment) -> bool:
    """Say whether devices should have mixed, and the log has enough complete rounds to tell."""
    num_rounds = _planned_rounds(run, experiment)
    is_federated = experiment.aggregation.kind != "none" and run.num_devices > 1
    is_federated &= experiment.training.local_steps != 0  # such a run only measures the cost of exchanges
    return is_federated and run.influence.is_known and run.num_measured >= min(MIN_FAILURES, num_rounds or 1)


def _has_trained(run: History, device: int) -> bool:
    return bool(run.influence.of(device) >> device & 1)


def _idle_devices(
    run: History, experiment: Experiment, separation: Separation, cuts: Collection[Link]
) -> dict[str, list[int]]:
    """Return the devices whose training has reached no other device, and not by chance, by their reason."""
    heard = {sender for (_, sender), link in separation.links.items() if link.rounds_mixed}
    # A receiver that was lost may have mixed values in rounds that it never reported.
    heard |= {b for a, b in cuts if a in separation.lost and run.influence.of(a) >> b & 1}
    cut_off = {sender for _, sender in cuts} - heard
    is_sampled = experiment.aggregation.participation < 1 or experiment.graph.sleep_share > 0
    is_by_chance = (is_sampled or experiment.policy.is_active) and not separation.policy_skips_devices
    idle, unheard = defaultdict[str, list[int]](list), set[int]()
    first = experiment.aggregation.num_servers or run.started.num_relays  # these may only aggregate
    for relay, totals in enumerate(run.devices[: run.started.num_relays]):
        if totals.choices and not totals.choices.sends and relay not in separation.exempt:
            idle[_why_untrained(run, experiment, relay, separation.lost)].append(relay)
    for device in range(first, run.num_devices):
        if device in separation.exempt or run.finished.get(device) == 0:  # these have their own messages
            continue
        if not _has_trained(run, device) and (device in separation.lost or not is_by_chance):
            idle[_why_untrained(run, experiment, device, separation.lost)].append(device)
        elif device in cut_off and experiment.budget.recharges and not _has_trained(run, device):
            idle[_why_untrained(run, experiment, device)].append(device)
        elif device in cut_off:
            unheard.add(device)
    if unheard:
        idle[_explain(run, experiment, separation, [one for one in cuts if one[1] in unheard])] = sorted(
            unheard
        )
    return idle


def _why_untrained(run: History, experiment: Experiment, device: int, lost: Collection[int] = ()) -> str:
    totals = run.devices[device]
    if device in run.absent:
        return "absent from the run"
    if device in lost:
        return "lost before the first exchange"
    if experiment.budget.recharges:
        has_lowest_rate = experiment.radio.has_capacity_rate and experiment.radio.coherence_packets > 0
        rate = ", or raise radio.spectral_efficiency, the rate of that worst case" * has_lowest_rate
        idling = ", or lower device.idle_power_w" * (experiment.device.idle_power_w > 0)
        by_policy = ", or the policy never chose them" * (experiment.policy.kind != "none")
        by_policy += " or added too much extra_j" * is_custom(experiment.policy.kind)
        cases = f" ({'; '.join(worst_cases(experiment))})" * bool(worst_cases(experiment))
        shorter = ", or let the method declare shorter messages" * is_custom(experiment.aggregation.method)
        return (
            f"the batteries never held the worst-case energy of a round{cases}{by_policy}; raise "
            f"budget.joules, harvest_joules or capacity_joules{rate}{idling}{shorter}"
        )
    if totals.choices and not (totals.choices.sends and totals.choices.local_steps):
        hint = "; a common cause is that state.loss is NaN at first, or state.energy_left_j infinite"
        kind = experiment.policy.kind
        task = "train" if totals.choices.sends else "send"
        return f"never chosen by policy.kind = {short(kind)} to {task}" + hint * is_custom(kind)
    if experiment.budget.limited or experiment.privacy.is_on:
        return "the budget allowed no local step; raise it"
    return "no local step was taken"


def _describe(
    run: History,
    experiment: Experiment,
    separation: Separation,
    groups: Sequence[Sequence[int]],
    cuts: Collection[Link],
) -> str:
    last = max(
        (separation.links[one].last_mixed_round for one in cuts if one in separation.links), default=-1
    )
    since = f" after round {last + 1} of {run.num_rounds}" * (last >= 0)
    named = first_few(f"[{first_few(group)}]" for group in groups)
    why = _explain(run, experiment, separation, cuts)
    return f"the devices split into {len(groups)} groups that did not learn together{since} ({named}): {why}"


def _explain(run: History, experiment: Experiment, separation: Separation, cuts: Collection[Link]) -> str:
    """Return the most frequent cause of some cuts, with its links and its remedy."""
    if _memories_differ(experiment):  # unused links then need no other cut to explain them
        present = [one for one in cuts if separation.cuts[one] != "lost"]
        cuts = present or cuts
    counts = Counter(separation.cuts[one] for one in cuts)
    # A cut in a tree or a ring leaves the links behind it unused.
    cause = max(counts, key=lambda one: (one != "unused", counts[one]))
    if cause == "unused" and experiment.graph.kind in MEETINGS and not experiment.has_decisions:
        return f"no link of graph.kind = {experiment.graph.kind} joined them to the others"
    links = {one for one in cuts if separation.cuts[one] == cause}
    names = [
        f"{a}-{b}" if (b, a) in links else f"{b} to {a}"
        for a, b in sorted(links)
        if a < b or (b, a) not in links
    ]
    named = name_devices(names, "link")
    stronger = explain_losses(run, experiment, links) if cause == "radio" else ""
    denser = ", or use a graph with more links" * (experiment.graph.kind != "complete")
    remedy = _remedy_for_unused(experiment)
    return _CAUSES[cause].format(links=named, stronger=stronger, remedy=remedy, denser=denser)


def _memories_differ(experiment: Experiment) -> bool:
    """Say whether compressed gossip may have to rebuild its memories from zero before it first mixes."""
    is_compressed_gossip = experiment.codec.has_memory and experiment.aggregation.kind == "gossip"
    return is_compressed_gossip and bool(experiment.model.start_from)


def _remedy_for_unused(experiment: Experiment) -> str:
    aggregation = experiment.aggregation
    if experiment.policy.kind != "none":
        return f"check policy.kind = {short(experiment.policy.kind)}"
    if experiment.budget.recharges:
        return "their ends never had enough energy in the same round, so raise budget.harvest_joules"
    if is_custom(aggregation.method):
        return f"check aggregation.method = {short(aggregation.method)}"
    if aggregation.has_buffer:
        return "faster clients filled the server's buffer, so raise aggregation.participation or rounds"
    if _memories_differ(experiment):
        return (
            "devices that begin with different models (model.start_from) mix only once the memories of "
            f'codec.kind = {short(experiment.codec.kind)} have settled, so raise rounds, or use "float32"'
        )
    return "raise rounds" + ", or lower graph.sleep_share" * bool(experiment.graph.sleep_share)


def _without_effect(run: History, experiment: Experiment, separation: Separation) -> Iterator[str]:
    """Warn of devices that have often received honest values, and always kept their own model."""
    aggregation, exempt = experiment.aggregation, separation.exempt
    mixing = run.devices[: aggregation.num_servers or None]
    is_general = all(one.last_mixed_round < 0 for one in mixing)
    unchanged = [
        device
        for device, one in enumerate(mixing)
        if one.last_mixed_round < 0 and device not in exempt
        if any(
            link.rounds_mixed >= (1 if is_general else MIN_FAILURES)
            for sender, link in one.links.items()
            if sender not in exempt
        )
    ]
    # A tree that is cut passes values on without returning a mean, and Krum may always choose the same model.
    if (aggregation.is_scheduled or aggregation.rule == "krum") and (separation.cuts or not is_general):
        return
    may_choose_nobody = experiment.has_own_test_mix and is_custom(aggregation.method) and not is_general
    if not unchanged or may_choose_nobody:
        return
    settings = {
        f"aggregation.{name}": getattr(aggregation, name) for name in ("method", "rule", "correction")
    }
    settings["codec.kind"] = experiment.codec.kind
    if custom := [f"{name} = {short(value)}" for name, value in settings.items() if is_custom(value)]:
        why = f"check that {' or '.join(custom)} uses them"
    elif aggregation.rule in ROBUST_RULES:
        why = (
            f"aggregation.rule = {aggregation.rule} rejected them, or had each from fewer than "
            f"{neighbours_needed(aggregation.rule, aggregation.tolerated)} neighbours; lower "
            "aggregation.tolerated, improve the links, or choose another rule"
        )
    else:
        why = "the models were equal, so check that the devices train, and on different data"
    yield f"mixing never changed the model of {name_devices(unchanged)}, although values arrived: {why}"
