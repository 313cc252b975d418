"""Tables of a plan: work of the devices, aggregation, radio profiles, and convergence theory."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import inf

from rich.console import RenderableType
from rich.table import Column, Table
from rich.text import Text
from rich.tree import Tree as Branch

from coordinator.results.summary.table_parts import add_columns_, left_table, or_dash
from hearsay.planning.aggregation import PlannedAggregation
from hearsay.planning.convergence.digital_or_analog import DigitalOrAnalog
from hearsay.planning.convergence.findings import LeastSuccess, PlannedBounds
from hearsay.planning.convergence.theory import PlannedTheory
from hearsay.planning.profile_costs import ComparedProfiles
from hearsay.planning.work import LIMITS, PlannedRun, Suggestion
from protocol.wording import first_few, with_prefix

MAX_ROWS = 40
"""Most devices or links in a table."""
MAX_PADDED_COLUMNS = 7
"""A table of work with more columns fits 80 characters only without padding."""
NO_FORECAST = "use the bounds to rank settings; they do not predict the loss"
LOOSE = (
    "minimises a loose bound, and many more local steps are often better; find the best number with a sweep "
    "at equal energy (`hearsay docs budgets`)"
)
_CONSTANTS = (
    "smoothness, L",
    "gradient variance, sigma^2",
    "heterogeneity, zeta^2",
    "initial optimality gap, Delta",
    "target squared gradient norm",
)


def column_table(
    title: str, columns: Mapping[str, Sequence[str]], notes: Iterable[str] = (), *, num_rows: int = 0
) -> Table:
    """Return a table of the columns that have values; num_rows: how many it would have without MAX_ROWS."""
    more = [f"… {num_rows - MAX_ROWS:,} more (--json has all)"] if num_rows > MAX_ROWS else []
    table = left_table(
        title=Text(title, "table.title"), caption=Text("\n".join([*more, *notes]), "table.caption")
    )
    add_columns_(table, columns, left=("scheme", "profile"))
    return table


def label_table(title: str, caption: str | None = None) -> Table:
    """Return an empty table for labels and their values."""
    columns = Column(overflow="fold"), Column(justify="right", overflow="fold")
    return left_table(
        *columns, title=Text(title, "table.title"), caption=caption, show_header=False, min_width=60
    )


def work_table(run: PlannedRun, *, has_costs: bool) -> Table:
    """Return a table with the work of each device, and the share of its budgets that this takes.

    Columns that are empty for all devices are left out. has_costs: whether time and energy are simulated.
    """
    shown = run.devices[:MAX_ROWS]
    first = [str(work.local_steps_first) for work in shown]
    if all(work.local_steps_first == work.local_steps_mean == work.local_steps_last for work in shown):
        steps = {"local steps\nper round": first}
    else:
        steps = {
            "steps,\nfirst\nround": first,
            "steps,\nmean": [f"{work.local_steps_mean:.3g}" for work in shown],
            "steps,\nlast\nround": [str(work.local_steps_last) for work in shown],
        }
    columns = {
        "device": [str(device) for device in range(len(shown))],
        **steps,
        "steps\nwithin\nbudget": [or_dash(work.local_steps_affordable) for work in shown],
        "best\nfixed\nsteps": [or_dash(work.local_steps_best) for work in shown],
        "limited\nby": [LIMITS[work.binding] if work.binding else "-" for work in shown],
    }
    if has_costs:
        columns["energy\n(J)"] = [f"{work.joules:.3g}{_share(work.joules_share)}" for work in shown]
        columns["simulated\ntime (s)"] = [f"{work.air_s:.3g}{_share(work.air_s_share)}" for work in shown]
    title = "local steps and costs per device" if has_costs else "local steps per device"
    table = column_table(title, columns, _work_captions(run), num_rows=len(run.devices))
    table.min_width, table.padding = 60, 0 if len(table.columns) > MAX_PADDED_COLUMNS else (0, 1)
    return table


def _work_captions(run: PlannedRun) -> Iterator[str]:
    if any(work.joules_share is not None or work.air_s_share is not None for work in run.devices):
        yield "in brackets: share of the device's budget"
    if run.bottleneck is not None:
        yield f"bottleneck: device {run.bottleneck}, {run.bottleneck_reason}"
    if run.uniform:
        yield f"best common number of steps: {_suggested(run.uniform)}"
    if run.joint:
        yield f"best numbers of steps and rounds: {_suggested(run.joint)}"
    if any(work.local_steps_best is not None for work in run.devices):
        yield f"the best numbers are no advice: each {LOOSE}"
    for device, work in enumerate(run.devices):
        if work.stopped_by:
            budget = LIMITS[work.stopped_by]
            yield f"device {device} leaves after {work.rounds} rounds: its {budget} budget is spent"


def profiles_table(compared: ComparedProfiles) -> Table:
    """Return a table with a row for each profile."""
    costs = compared.costs
    columns = {
        "profile": [one.name for one in costs],
        "simulated\ntime (s)": [or_dash(one.round_air_s, ".4g") for one in costs],
        "energy, all\ndevices (J)": [or_dash(one.round_j, ".4g") for one in costs],
        "energy, max.\nper device (J)": [or_dash(one.device_round_j, ".4g") for one in costs],
        f"rounds per\n{compared.battery_wh:g} Wh": [or_dash(one.rounds_per_battery, ",.0f") for one in costs],
        "packet\nloss": [or_dash(one.packet_loss_mean, ".1%") for one in costs],
    }
    note = "each row is this plan with --set radio.profile=NAME, including computation and duty cycle"
    refusals = (f"{one.name}: {one.refused}" for one in costs if one.refused)
    return column_table("cost of one round by radio profile", columns, [note, *refusals])


def aggregation_parts(aggregation: PlannedAggregation, *, has_costs: bool) -> list[RenderableType]:
    """Return a drawing of the first epoch's tree or ring, and the table of all alternatives.

    has_costs: whether the radio is simulated. Otherwise all schemes are free, and there is no table.
    """
    draw = _tree if aggregation.kind == "tree" else _ring
    drawing = draw(aggregation, has_costs=has_costs)
    parts: list[RenderableType] = [drawing] if drawing else []
    if has_costs:
        parts.append(_alternatives_table(aggregation))
    return parts


def _alternatives_table(aggregation: PlannedAggregation) -> Table:
    schemes = aggregation.alternatives
    mean = "yes" if aggregation.precision == "float32" else f"to {aggregation.precision}"
    columns = {
        "scheme": [one.name for one in schemes],
        "send\n(J)": [f"{one.tx_joules:.3g}" for one in schemes],
        "receive\n(J)": [f"{one.rx_joules:.3g}" for one in schemes],
        "idle\n(J)": [f"{one.idle_joules:.3g}" for one in schemes],
        "total\n(J)": [f"{one.joules:.3g}" for one in schemes],
        "simulated\ntime (s)": [f"{one.air_s:.3g}" for one in schemes],
        "exact\nmean": [mean if one.exact else "no" for one in schemes],
    }
    note = "energy of all devices, excluding computation; time starts when all are ready"
    table = column_table(f"cost of one aggregation by scheme ({aggregation.reason})", columns, [note])
    if aggregation.backhaul_joules:
        table.add_row("of which between edge servers", "", "", "", f"{aggregation.backhaul_joules:.3g}")
    return table


def _tree(aggregation: PlannedAggregation, *, has_costs: bool) -> Branch:
    up, down = defaultdict[int, float](float), defaultdict[int, float](float)
    for hop in aggregation.hops:
        (up if hop.receivers == (aggregation.parents[hop.sender],) else down)[hop.sender] += hop.joules
    children: dict[int, list[int]] = {}
    for device, parent in enumerate(aggregation.parents):
        children.setdefault(parent, []).append(device)

    def label(device: int) -> str:
        parts = [f"device {device}"]
        if has_costs and device in up:
            parts.append(f"up {with_prefix(up[device], 'J')}")
        if has_costs and device in down:
            parts.append(f"down {with_prefix(down[device], 'J')}")
        return ", ".join(parts)

    [root] = children[-1]
    title = f"tree ({_total(aggregation)})" if has_costs else "tree"
    branch = Branch(f"{title}: {label(root)}")
    places = [(root, branch)]
    for device, place in places:  # the loop extends its own list
        places += [(child, place.add(label(child))) for child in children.get(device, ())]
    return branch


def _ring(aggregation: PlannedAggregation, *, has_costs: bool) -> str:
    if aggregation.kind != "ring":
        return ""
    if not has_costs:
        return f"ring: {' -> '.join(map(str, (*aggregation.order, aggregation.order[0])))}"
    hops = [f"{hop.sender} -{with_prefix(hop.joules, 'J')}-> " for hop in aggregation.hops]
    return f"ring ({_total(aggregation)}): {''.join(hops)}{aggregation.order[0]}"


def _total(aggregation: PlannedAggregation) -> str:
    return f"{with_prefix(aggregation.joules, 'J')}, {with_prefix(aggregation.air_s, 's')}"


def theory_parts(theory: PlannedTheory, *, has_radio: bool) -> list[RenderableType]:
    """Return the table of the convergence bounds, and a line on the results that are missing."""
    source = f", constants from {theory.constants.source}" if theory.bounds else ""
    table = label_table(f"convergence theory{source}", NO_FORECAST if theory.bounds else None)
    agreement, known = theory.agreement, theory.constants
    if agreement is not None:
        table.add_row("contraction per gossip step, rho", f"{agreement.contraction:.4f}")
        table.add_row("consensus rate of a round, delta", f"{agreement.consensus_rate:.4f}")
    if agreement is not None and has_radio:
        table.add_row(
            "two-way packet delivery, mean and worst link",
            f"{agreement.success_mean:.2%}, {agreement.success_min:.2%}",
        )
    values = (known.smoothness, known.gradient_variance, known.heterogeneity, known.initial_gap, known.target)
    for name, value in zip(_CONSTANTS, values, strict=True):
        if value is not None:
            table.add_row(name, f"{value:.4g}")
    for name, text in _bounds(theory.bounds) if theory.bounds else ():
        table.add_row(name, text)
    if theory.digital_or_analog is not None:
        table.add_row("digital or analog", _either(theory.digital_or_analog))
    missing = "not computed" if theory.bounds is None else "incomplete"
    return [
        *([table] if table.row_count else []),
        *([Text(f"convergence bounds {missing}: {theory.unknown}")] if theory.unknown else []),
    ]


def _bounds(bounds: PlannedBounds) -> Iterator[tuple[str, str]]:
    if bounds.violated:
        yield (
            f"bound {bounds.of}",
            f"does not hold with eta = {bounds.learning_rate:.3g}: {'; '.join(bounds.violated)}; "
            f"holds up to eta = {bounds.learning_rate_at_most:.3g}",
        )
    elif bounds.value is not None:
        yield f"bound {bounds.of} on the squared gradient norm", f"{bounds.value:.4g}"
    if bounds.rounds_to_target is not None:
        yield "rounds to the target, at most", f"{bounds.rounds_to_target:,}"
    yield "minimum two-way packet delivery, p_min", _least(bounds.least_success)
    if bounds.least_success.num_gossip_steps is not None:
        yield "gossip steps needed over these links", f"{bounds.least_success.num_gossip_steps}"
    if bounds.complexity is not None:
        found = bounds.complexity
        bits = with_prefix(found.bits, "bit")
        yield (
            "communication complexity of gossip",
            f"{found.rounds:,} rounds, {bits}, with eta = {found.learning_rate:.3g}",
        )
    for split in bounds.splits:
        budget = with_prefix(split.budget, "J" if split.resource == "joules" else "s")
        yield (
            f"best split of {budget} with gossip",
            f"tau* = {split.local_steps}, {split.gossip_steps} gossip step(s), {split.rounds:,} rounds",
        )
    if bounds.splits:
        yield "tau* is no advice", f"it {LOOSE}"
    if bounds.tolerable_noise is not None:
        noise = bounds.tolerable_noise
        yield (
            "tolerable accumulated noise",
            f"{noise.noise_power_sum:.3g}: squared norm of the sent vector up to {noise.norm_sq_at_most:.3g} "
            f"per round ({noise.sent_norm_sq:.3g} in the first round)",
        )


def _least(least: LeastSuccess) -> str:
    instead = ""
    if least.learning_rate is not None:
        instead = f"; perfect links are enough with eta = {least.learning_rate:.3g}"
    if least.consensus_rate_needed is None:
        return f"none: not even exact averaging meets the target with this eta in these rounds{instead}"
    needed = f"needs delta = {least.consensus_rate_needed:.3g}"
    met = "these links meet it" if least.is_met else "these links do not meet it"
    if least.probability is None:
        return f"none ({needed}){instead}"
    missing = ""
    if least.links_below:
        missing = "; below it: " + first_few(f"{a}-{b}" for a, b in least.links_below)
    return f"{least.probability:.4f} ({needed}; {met}{missing})"


def _either(either: DigitalOrAnalog) -> str:
    digital = f"digital {_bound(either.digital_bound)} after {either.digital_rounds:,} rounds"
    analog = f"analog {_bound(either.analog_bound)} after {either.analog_rounds:,}"
    lower = "analog" if either.analog_bound < either.digital_bound else "digital"
    noise = f"noise power {either.noise_power:.3g} per round"
    if either.noise_power_at_most:
        noise += f", analog is better up to {either.noise_power_at_most:.3g}"
    return f"{lower}: {digital}, {analog} ({noise})"


def _bound(value: float) -> str:
    return "no bound" if value == inf else f"{value:.3g}"


def _suggested(one: Suggestion) -> str:
    whose = "" if one.device is None else f" of device {one.device}"
    return f"{one.local_steps} local steps, {one.rounds:,} rounds, limited by {LIMITS[one.binding]}{whose}"


def _share(share: float | None) -> str:
    return "" if share is None else f" ({share:.0%})"
