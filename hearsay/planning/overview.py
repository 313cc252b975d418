"""The tables of `hearsay plan`."""

from itertools import zip_longest
from math import isfinite, isnan

from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from coordinator.results.summary.data_lines import data_lines
from coordinator.results.summary.table_parts import add_groups_, or_dash
from hearsay.planning.answer import mean_round_air_s
from hearsay.planning.plan_fields import PlanFields
from hearsay.planning.tables import (
    MAX_ROWS,
    aggregation_parts,
    column_table,
    label_table,
    profiles_table,
    theory_parts,
    work_table,
)
from protocol.data.epsilon_caveats import MARK


def plan_tables(plan: PlanFields) -> list[RenderableType]:
    """Return the tables of a plan: totals and warnings first, then costs, theory, links and data.

    They leave out what does not apply, such as the SNRs and the airtime of an ideal radio.
    """
    return [
        _overview_table(plan, _totals(plan)),
        *_notes(plan),
        work_table(plan.run, has_costs=plan.is_simulated),
        *([_hardware_table(plan)] if plan.is_simulated and len(set(plan.hardware)) > 1 else []),
        *(aggregation_parts(plan.aggregation, has_costs=plan.has_radio) if plan.aggregation else ()),
        *([profiles_table(plan.profiles)] if plan.profiles else ()),
        *(theory_parts(plan.theory, has_radio=plan.has_radio) if plan.theory else ()),
        *([_links_table(plan)] if plan.links and not plan.secure_sum_bytes else []),
        *([_samples_table(plan)] if plan.samples_per_class else []),
    ]


def brief_tables(plan: PlanFields, *, shows_bounds: bool) -> list[RenderableType]:
    """Return what follows the answer without --details: warnings, one table, and any compared profiles.

    shows_bounds: whether to add the convergence bounds, and the local steps that follow from them.
    """
    parts: list[RenderableType] = [*_notes(plan), Text(), _overview_table(plan, {})]
    if plan.profiles:
        parts.append(profiles_table(plan.profiles))
    if shows_bounds:
        parts.append(work_table(plan.run, has_costs=plan.is_simulated))
        parts += theory_parts(plan.theory, has_radio=plan.has_radio) if plan.theory else ()
    return [*parts, Text("--details shows all tables, such as those of devices, links and data.")]


def _notes(plan: PlanFields) -> list[Text]:
    warnings = dict.fromkeys((*plan.data_warnings, *plan.epsilon_caveats, *plan.warnings))
    return [Text(line) for line in data_lines(plan.data_notes, list(warnings))]


def _totals(plan: PlanFields) -> dict[str, str]:
    lossy = "uplinks only" if plan.has_lossless_downlink else "links"
    totals = {}
    if plan.is_simulated:
        totals["energy, all devices (J)"] = f"{plan.run.joules:.4g}"
        totals["simulated time (s)"] = f"{plan.run.air_s:,.2f}"
        totals["simulated time per round (s)"] = f"{mean_round_air_s(plan):.4g}"
    if plan.has_radio:
        caveat = "" if plan.collided is None else ", without collisions"
        totals[f"packet loss, mean over {lossy}"] = or_dash(plan.packet_loss_mean, ".2%") + caveat
        if plan.packet_loss_after_attempts is not None:
            totals["packet loss after retransmissions"] = f"{plan.packet_loss_after_attempts:.2%}" + caveat
        if plan.packet_loss_either_direction is not None:
            totals["packets lost, either direction"] = f"{plan.packet_loss_either_direction:.2%}" + caveat
    if plan.collided is not None:
        totals["packets lost to collisions"] = f"{plan.collided:.2%}"
    if plan.epsilon is not None:
        totals["epsilon, at most"] = f"{plan.epsilon:.4g}" + f" ({MARK})" * bool(plan.epsilon_caveats)
    return totals


def _overview_table(plan: PlanFields, totals: dict[str, str]) -> Table:
    training = {
        "devices": f"{plan.devices}",
        **({"clients": f"{plan.clients:,}"} if plan.clients else {}),
        "rounds": f"{plan.rounds}",
        "parameters": f"{plan.num_parameters:,}",
        "drift correction": plan.correction,
        "device weights": _device_weights(plan),
    }
    if plan.device_memory_bytes:
        training["peak memory of a device (MiB)"] = f"{plan.device_memory_bytes / 2**20:,.0f}"
    degrees = " to ".join(map(str, sorted({plan.degree_min, plan.degree_max})))
    links = f"{len(plan.links)} links{' in all' * plan.links_change}"
    network = {
        "graph": f"{plan.graph_kind}, {links}, degree {degrees}",
        **({"mean degree (links change)": f"{plan.degree_mean:.3g}"} if plan.links_change else {}),
        "mixing weights": plan.weights,
        "spectral gap": or_dash(plan.spectral_gap, ".4f"),
    }
    frames = {"bytes per frame": f"{plan.bytes_per_frame:,}"}
    if plan.update_bytes_sent:
        frames["bytes sent per device and round"] = f"{plan.update_bytes_sent:,}"
    if plan.secure_sum_bytes:
        frames = {"bytes per round, all devices": f"{plan.secure_sum_bytes:,}"}
    table = label_table(plan.name)
    groups = {"predicted totals": totals, "training": training, "network": network}
    if plan.has_radio:
        groups["radio"] = frames | _radio_rows(plan)
    elif plan.links:
        network.update(frames)
    add_groups_(
        table, {name: {label: [value] for label, value in rows.items()} for name, rows in groups.items()}
    )
    return table


def _radio_rows(plan: PlanFields) -> dict[str, str]:
    at_rate = ", lowest rate" if plan.has_adaptive_rate else ""
    rows = {
        "packets per frame": f"{plan.packets_per_frame:,}",
        f"airtime per frame{at_rate} (s)": f"{plan.airtime_per_frame_s:.4g}",
    }
    if plan.superframe_s:
        of_all = ", all possible links" if plan.links_change else ""
        rows[f"slots per superframe{of_all}"] = _slots(plan)
        rows[f"superframe{of_all} (s)"] = f"{plan.superframe_s:.4g}"
    if plan.duty_wait_air_s:
        rows["duty-cycle wait (s)"] = f"{plan.duty_wait_air_s:.4g}"
    return rows


def _samples_table(plan: PlanFields) -> Table:
    shown = plan.samples_per_class[:MAX_ROWS]
    classes = enumerate(zip_longest(*shown))
    columns = {
        "client" if plan.clients else "device": [str(number) for number in range(len(shown))],
        **{str(label): [str(n or "·") for n in counts] for label, counts in classes},
        "all": [str(sum(counts)) for counts in shown],
    }
    return column_table("training samples per class", columns, num_rows=plan.clients or plan.devices)


def _links_table(plan: PlanFields) -> Table:
    shown = plan.links[:MAX_ROWS]
    weights = (link.directed_weights or (link.weight, link.weight) for link in shown)
    columns = {
        "link": [f"{link.devices[0]} - {link.devices[1]}" for link in shown],
        "distance (m)": [or_dash(link.distance_m, ".1f") for link in shown],
        "mixing weight": [_both_ends(ends, ".3f") for ends in weights],
    }
    if plan.has_radio:
        with_snr = [link for link in plan.links if not isnan(link.mean_snr_db[0])]
        directed = any(snr_db != back_db for snr_db, back_db in (link.mean_sinr_db for link in with_snr))
        at = ", at both ends" if directed else ""
        if with_snr and plan.graph_kind != "trace":
            columns[f"mean SNR (dB){at}"] = [_both_ends(link.mean_snr_db, ".1f") for link in shown]
        if any(link.mean_sinr_db != link.mean_snr_db for link in with_snr):
            columns[f"mean SINR (dB){at}"] = [_both_ends(link.mean_sinr_db, ".1f") for link in shown]
        loss = "uplink packet loss" if plan.has_lossless_downlink else "packet loss"
        columns[f"{loss}{at}"] = [_both_ends(link.packet_loss, ".2%") for link in shown]
    return column_table("links", columns, num_rows=len(plan.links))


def _hardware_table(plan: PlanFields) -> Table:
    shown = plan.hardware[:MAX_ROWS]
    columns = {
        "device": [str(number) for number in range(len(shown))],
        "CPU (Hz)": [f"{device.cpu_hz:.4g}" for device in shown],
        "time per\nstep (s)": [f"{device.local_step_air_s:.4g}" for device in shown],
        "energy per\nstep (J)": [f"{device.local_step_j:.4g}" for device in shown],
        "transmit\npower (dBm)": [f"{device.tx_power_dbm:.1f}" for device in shown if plan.has_radio],
        "energy\nbudget (J)": [_limit(device.budget_j) for device in shown],
        "time\nbudget (s)": [_limit(device.budget_air_s) for device in shown],
    }
    return column_table("simulated hardware", columns, num_rows=len(plan.hardware))


def _device_weights(plan: PlanFields) -> str:
    least, most = min(plan.device_weights), max(plan.device_weights)
    return "equal" if least == most else f"by samples, {least:.3g} to {most:.3g}"


def _slots(plan: PlanFields) -> str:
    """Return the number of slots, and in brackets the number without interference if that is smaller."""
    more = plan.num_slots > plan.num_graph_colours
    return f"{plan.num_slots}" + (f" ({plan.num_graph_colours} without interference)" if more else "")


def _limit(value: float) -> str:
    return f"{value:.4g}" if isfinite(value) else "-"


def _both_ends(values: tuple[float, float], form: str) -> str:
    """Return the values at both ends of a link, or one value if they are the same."""
    here, there = (format(value, form) for value in values)
    return here if values[0] == values[1] else f"{here} / {there}"
