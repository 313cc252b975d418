"""`report.png`: one run in up to nine panels, drawn from its events.

Rounds count from 1, as in the live view. Times are wall-clock times unless they are called simulated.
"""

from collections.abc import Callable, Mapping
from functools import partial
from io import BytesIO
from math import floor, fsum, log10
from pathlib import Path

import numpy as np
from matplotlib.axes import Axes
from matplotlib.collections import LineCollection
from matplotlib.colors import LinearSegmentedColormap
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import MaxNLocator

from coordinator.results.figures.drawing import (
    COLOURS,
    COMPUTING,
    INK,
    PALE,
    RECEIVING,
    RED,
    SENDING,
    SLOT_WAIT,
    WAITING,
    Dash,
    OneNotation,
    default_style,
    draw_means,
    dress,
    grid_shape,
    line_style,
    log_scale_if_wide,
    note_aside,
    percent,
    save_whole,
    say,
    set_headline,
    stack_per_device,
)
from coordinator.results.figures.series import (
    LinkLoss,
    band_note,
    consensus,
    link_losses,
    mean_stages_wall_s,
    over_devices,
    progress_of,
)
from coordinator.results.history.energy_totals import by_device, by_link, has_extra_costs
from coordinator.results.history.graph_layout import graph_layout
from coordinator.results.history.history import History
from coordinator.results.history.thinning import DeviceCurve
from protocol.arrays import Floats
from protocol.wire.messages.from_device import Stages
from protocol.wording import count

STAGE_LABELS = {"air": "channel", "pace": "pacing"}
STAGE_COLOURS = {
    "train": COMPUTING,
    "encode": "#56B4E9",
    "send": SENDING,
    "wait": WAITING,
    "channel": RECEIVING,
    "decode": "#CC79A7",
    "mix": "#444444",
    "pacing": SLOT_WAIT,
    "checkpoint": "#009E73",
}
TIME_COLOURS = {
    "computing": COMPUTING,
    "slot wait": SLOT_WAIT,
    "sending": SENDING,
    "receiving, waiting": WAITING,
    "waiting": WAITING,
    "policy": PALE,
}
ENERGY_COLOURS = {
    "computing": COMPUTING,
    "sending": SENDING,
    "receiving": RECEIVING,
    "idling": WAITING,
    "policy": PALE,
}
# A higher SNR is darker, and the lightest colour is still visible on white.
SNR_COLOURS = LinearSegmentedColormap.from_list("snr", ("#F2B84B", "#4FA69B", "#1B3A6B"))
LOSS_STYLES: tuple[tuple[float, Dash, str], ...] = (
    (0.01, "-", "up to 1 %"),
    (0.1, (0, (4, 1.5)), "up to 10 %"),
    (float("inf"), (0, (1, 1.2)), "above 10 %"),
)
AMBER = "#B35900"
LEFT = "device left, budget exhausted"
PANEL_WIDTH_IN = 14 / 3
PANEL_HEIGHT_IN = 4.2
MAX_MARKED = 20
MAX_LABELLED = 128
MAX_NAMED_LINKS = 32


class Report(Figure):
    """Figure that notebooks show, although pyplot does not know it."""

    def _repr_png_(self) -> bytes:
        image = BytesIO()
        self.savefig(image, format="png")
        return image.getvalue()


@default_style()
def draw(runs: Mapping[str, History], path: Path, *, title: str) -> None:
    """Draw a report into a PNG file; a reader of the file never sees half of it."""
    save_whole(draw_report(runs, title=title), path)


@default_style()
def draw_report(runs: Mapping[str, History], *, title: str) -> Figure:
    """Draw the first run; panels over rounds also show the other runs."""
    run = next(iter(runs.values()))
    panels = _panels(runs)
    num_rows, num_columns = grid_shape(len(panels))
    size_in = (PANEL_WIDTH_IN * max(num_columns, 2), PANEL_HEIGHT_IN * num_rows)
    figure = Report(figsize=size_in, dpi=140, layout="constrained")
    set_headline(figure, f"{title}\n{headline(run)}")
    # Each row has its own layout, so that colour bar and legends below do not narrow the curves above.
    for number, row in enumerate(figure.subfigures(num_rows, 1, squeeze=False, hspace=0.03).flat):
        of_row = panels[number * num_columns : (number + 1) * num_columns]
        for draw_panel, axes in zip(of_row, row.subplots(1, len(of_row), squeeze=False).flat, strict=True):
            draw_panel(axes)
    return figure


def _panels(runs: Mapping[str, History]) -> list[Callable[[Axes], None]]:
    """Return the functions that draw the panels which apply. If none does, that of the score says so."""
    run = next(iter(runs.values()))
    score = run.started.score.name
    has_links = bool(link_losses(run))
    of_all = {
        draw_score: any(progress_of(one, score).rounds.size for one in runs.values()),
        draw_loss: any(over_devices(one, "loss").rounds.size for one in runs.values()),
        draw_consensus: any(consensus(one).rounds.size and one.num_devices > 1 for one in runs.values()),
    }
    of_first = {
        draw_packet_loss: has_links and run.started.radio != "ideal",
        draw_graph: has_links,
        draw_stages: bool(mean_stages_wall_s(run).any()),
        **cost_panels(run),
    }
    panels: list[Callable[[Axes], None]] = []
    panels += [partial(draw_panel, runs=runs) for draw_panel, applies in of_all.items() if applies]
    panels += [partial(draw_panel, run=run) for draw_panel, applies in of_first.items() if applies]
    return panels or [partial(draw_score, runs=runs)]


def headline(run: History) -> str:
    """Return one line with the size of the run, how it ended, and its faults."""
    rounds = min((run.ended.rounds[device] for device in run.stayed), default=0)
    longest = max(run.finished.values(), default=0)
    done = f"{rounds} to {count(longest, 'round')}" if longest > rounds else count(rounds, "round")
    faults = sum(link.missing["wall"] for link in run.links.values())
    attackers = run.started.attackers
    links = count(len(link_losses(run)), "changing link" if run.started.links_change else "link")
    clients = f" for {count(run.started.clients, 'client')}" if run.started.clients else ""
    return (
        f"{count(run.num_devices, 'device')}{clients}, {links}, "
        f"{count(run.started.num_parameters, 'parameter')}; {run.ended.how} after {done}"
        + (f"; scores without {count(len(attackers), 'attacker')}" if attackers else "")
        + (f"; {count(len(run.died), 'device')} lost" if run.died else "")
        + (f"; {count(len(run.left_early), 'device')} left early" if run.left_early else "")
        + (f"; {count(faults, 'frame')} timed out" if faults else "")
    )


def draw_score(axes: Axes, runs: Mapping[str, History]) -> None:
    """Draw the score of the task: the mean over devices, and a band from the worst device to the best.

    If a run has evaluated the averaged model, its line is that model, and a bar shows the devices at the end.
    """
    started = next(iter(runs.values())).started
    score, is_logged = started.score.name, started.has_script
    has_mean = any(run.mean_model for run in runs.values())
    aside = "averaged model; bar: devices" if has_mean else band_note(runs.values())
    dress(axes, score if is_logged else f"test {score}", "round", score, aside=aside)
    curves = {}
    for number, (name, run) in enumerate(runs.items()):
        curves[name + " (mean over devices)" * (has_mean and not run.mean_model)] = progress_of(run, score)
        if run.mean_model:
            last = over_devices(run, score)
            style = line_style(number) | {"linestyle": "none", "marker": "_", "markersize": 8}
            draw_means(axes, last.rounds, last.mean, (last.low, last.high), style, bars=True)
    if any(curve.rounds.size for curve in curves.values()):
        _draw_rounds(axes, curves, runs)
    else:
        say(axes, "no metric was logged" if is_logged else "no round was evaluated")


def draw_loss(axes: Axes, runs: Mapping[str, History]) -> None:
    """Draw training loss: the mean over devices, and a band from the lowest loss to the highest."""
    started = next(iter(runs.values())).started
    classifies = started.score.name == "accuracy" and not started.has_script
    label = "cross-entropy [nat]" if classifies else "loss"
    dress(axes, "training loss", "round", label, aside="mean and range over devices")
    curves = {name: over_devices(run, "loss") for name, run in runs.items()}
    _draw_rounds(axes, curves, runs)
    log_scale_if_wide(axes, np.concatenate([curve.mean for curve in curves.values()]))
    broken = next(iter(curves.values())).not_finite
    if broken:
        devices = count(max(broken.values()), "device")
        note_aside(axes, f"not finite on up to {devices}, first in round {min(broken)}", RED)


def draw_consensus(axes: Axes, runs: Mapping[str, History]) -> None:
    """Draw the consensus distance: root mean square over devices, estimated from sampled coordinates."""
    dress(axes, "consensus distance", "round", "L2 distance to the mean parameters", aside="RMS over devices")
    curves = {name: consensus(run) for name, run in runs.items()}
    _draw_rounds(axes, curves, runs)
    log_scale_if_wide(axes, np.concatenate([curve.mean for curve in curves.values()]))
    broken = next(iter(curves.values())).not_finite
    if broken:
        note_aside(axes, f"not finite, first in round {min(broken)}", RED)


def draw_packet_loss(axes: Axes, run: History) -> None:
    """Draw the measured and expected packet loss of each link over its mean SNR (SINR if slots interfere).

    The expected loss covers packets that fail their CRC. More packets are lost if losses are symmetric or
    frames are late. Links without loss are drawn at the lower edge of the log scale.
    """
    directed = any(there_db != back_db for there_db, back_db in (e.mean_sinr_db for e in run.started.edges))
    has_snr = _has_snr(run)
    dress(
        axes,
        "packet loss",
        f"{_ratio(run)} of the link [dB]" if has_snr else "link",
        "packet loss [%]",
        aside="one marker per link" + (", mean of both directions" if directed else ""),
    )
    links = sorted(link_losses(run), key=lambda link: link.snr_db)
    snr_db, expected, sent, on_air, corrupted, lost = np.array(
        [
            (link.snr_db, link.expected, link.packets_sent, link.transmissions, link.corrupted, link.lost)
            for link in links
        ]
    ).T
    if not has_snr:
        snr_db = np.arange(len(links))
        axes.xaxis.set_major_locator(MaxNLocator(integer=True, min_n_ticks=1))
    measured = sent > 0
    shares = np.concatenate([corrupted[measured], lost[measured]])
    bottom_percent = 100 * 10.0 ** floor(log10(min([1e-3, *shares[shares > 0]])))
    weights = sent if measured.any() else np.ones_like(sent)
    analog = run.started.radio == "analog"  # no packet can fail: a sender in a fade is silent
    what_is_expected = "expected truncation" if analog else "expected per attempt"
    label = f"{what_is_expected}: {percent(np.average(expected, weights=weights))} of all"
    axes.plot(snr_db, 100 * expected, color=PALE, linewidth=1.2, label=label, zorder=4)
    area = 45 if len(links) <= 100 else 16
    for share, among, what, face, edge, size in (
        (lost, sent, "lost, either direction", "none", INK, 1.6 * area),
        (corrupted, on_air, "failed CRC", COLOURS[0], "none", 0.6 * area),
    ):
        some = measured & (share > 0)
        if measured.any() and not (analog and share is corrupted):
            total = np.average(share[measured], weights=among[measured])
            axes.scatter(
                snr_db[some],
                100 * share[some],
                s=size,
                facecolors=face,
                edgecolors=edge,
                label=f"{what}: {percent(total)} of all",
                zorder=3,
            )
    clean = measured & (lost == 0)
    if clean.any():
        label = f"no loss: {np.count_nonzero(clean):,} of {count(len(links), 'link')}"
        at_the_edge = np.full(np.count_nonzero(clean), bottom_percent)
        axes.scatter(
            snr_db[clean], at_the_edge, s=area, marker="v", color=PALE, clip_on=False, label=label, zorder=3
        )
    axes.set_ylim(bottom_percent, 150)  # first, or matplotlib warns if no link has a loss
    axes.set_yscale("log")
    axes.yaxis.set_major_formatter(OneNotation())
    # Markers can lie anywhere in the panel: those of a weak radio fill its upper edge.
    axes.legend(loc="upper center", bbox_to_anchor=(0.5, -0.15), frameon=False, fontsize=8, labelspacing=0.3)


def draw_graph(axes: Axes, run: History) -> None:
    """Draw the devices, and their links with the SNR as colour and the packet loss as dashes.

    Devices stand at their positions if these have an effect. Links may have no SNR.
    """
    started = run.started
    links = link_losses(run)
    has_radio = started.radio != "ideal"
    has_losses = has_radio or any(link.lost > 0 for link in links)
    title = "links of all rounds" if started.links_change else "topology"
    dress(axes, title, "x [m]", "y [m]", aside="dashes: packets lost" if has_losses else "")
    axes.set_aspect("equal", adjustable="datalim")
    axes.margins(0.08)
    axes.grid(visible=False)
    if started.has_positions:
        places = np.array(started.positions_m)
    else:
        places = graph_layout(run.num_devices, started.edges)
        axes.set_axis_off()
    dashes = _draw_links(axes, links, places, snr_label=f"{_ratio(run)} [dB]" if _has_snr(run) else None)
    keys = dashes if has_losses else []
    area = float(np.clip(6000 / run.num_devices, 16, 170))
    dead = sorted({death.device for death in run.died})
    left = sorted({event.device for event in run.left_early})
    edges = [RED if device in dead else AMBER if device in left else INK for device in range(run.num_devices)]
    axes.scatter(places[:, 0], places[:, 1], s=area, color="white", edgecolors=edges, zorder=4)
    if run.num_devices <= MAX_LABELLED:
        for device, (x, y) in enumerate(places):
            axes.annotate(
                str(device),
                (x, y),
                ha="center",
                va="center_baseline",
                fontsize=0.55 * area**0.5 + 1,
                color=edges[device],
                zorder=5,
            )
    if dead:  # a cross behind the circle, larger than it
        axes.scatter(
            places[dead, 0], places[dead, 1], s=3 * area, marker="x", color=RED, linewidths=2.5, zorder=3
        )
        keys.append(Line2D([], [], color=RED, marker="x", linestyle="none", label="device lost"))
    if left:
        keys.append(
            Line2D([], [], color=AMBER, marker="o", markerfacecolor="none", linestyle="none", label=LEFT)
        )
    if keys:
        axes.legend(
            handles=keys, loc="upper center", bbox_to_anchor=(0.5, -0.12), ncols=3, frameon=False, fontsize=8
        )


def draw_stages(axes: Axes, run: History) -> None:
    """Draw the stages of each device's mean round in host seconds, without evaluation."""
    dress(axes, "wall-clock time per round", "device", "", aside="without evaluation")
    seconds = mean_stages_wall_s(run)
    unit, scale = ("ms", 1e3) if seconds.sum(axis=0).max() < 1 else ("s", 1.0)
    axes.set_ylabel(f"wall-clock time [{unit}]", fontsize=9)
    names = [STAGE_LABELS.get(name, name) for name in Stages.model_fields]
    layers = dict(zip(names, seconds * scale, strict=True))
    if run.started.radio == "ideal":  # without a channel, that stage only unpacks frames
        layers["decode"] = layers["decode"] + layers.pop("channel")
    if run.started.clock != "paced":
        layers["wait"] = layers["wait"] + layers.pop("pacing")
    stack_per_device(axes, layers, STAGE_COLOURS)


def cost_panels(run: History) -> dict[Callable[..., None], bool]:
    """Return the functions that draw simulated costs, each with whether the run has that cost."""
    keeps_time = run.started.clock != "wall"
    return {
        draw_simulated_time: keeps_time and any(device.air_s for device in run.devices),
        draw_energy: keeps_time and any(joules.total for joules in by_device(run.devices)),
        draw_energy_per_link: keeps_time and any(by_link(run.devices).values()),
    }


def draw_simulated_time(axes: Axes, run: History) -> None:
    """Draw how each device spent its simulated time: computing, sending, waiting for slots and for others."""
    dress(axes, "simulated time", "device", "simulated time [s]", aside="whole run")
    clocks = np.array([device.air_s for device in run.devices])
    spent = {
        "computing": np.array([device.compute_air_s for device in run.devices]),
        "slot wait": np.array([device.slot_wait_air_s for device in run.devices]),
        "sending": np.array([fsum(k.tx_air_s for k in device.links.values()) for device in run.devices]),
    }
    if has_extra_costs(run.devices):
        spent["policy"] = np.array([device.extra_air_s for device in run.devices])
    busy = sum(spent.values(), np.zeros(run.num_devices))
    # A device that sends on several links at once can be busy for longer than its clock has run.
    spent["waiting" if run.started.radio == "ideal" else "receiving, waiting"] = np.maximum(clocks - busy, 0)
    stack_per_device(axes, spent, TIME_COLOURS)


def draw_energy(axes: Axes, run: History) -> None:
    """Draw the energy of each device by use."""
    dress(axes, "energy", "device", "energy [J]", aside="whole run")
    joules = by_device(run.devices)
    layers: dict[str, Floats] = {
        "computing": np.array([j.compute for j in joules]),
        "sending": np.array([j.tx for j in joules]),
        "receiving": np.array([j.rx for j in joules]),
        "idling": np.array([j.idle for j in joules]),
    }
    if has_extra_costs(run.devices):
        layers["policy"] = np.array([j.extra for j in joules])
    total = sum(j.total for j in joules)
    note_aside(axes, f"whole run, {total:.4g} J in total", PALE)
    stack_per_device(axes, layers, ENERGY_COLOURS)


def draw_energy_per_link(axes: Axes, run: History) -> None:
    """Draw the energy that both ends of each link used on it, in descending order."""
    dress(axes, "energy per link", "link", "energy [J]", aside="sending and receiving, both ends")
    links = sorted(by_link(run.devices).items(), key=lambda item: -item[1])
    heights = [joules for _, joules in links]
    if len(links) <= MAX_NAMED_LINKS:
        ranks = np.arange(len(links))
        axes.bar(ranks, heights, color=PALE, width=0.8)
        axes.set_xticks(ranks, [f"{a}-{b}" for (a, b), _ in links], rotation=90)
    else:
        axes.stairs(heights, color=PALE, fill=True)
        axes.set_xlabel(f"{len(links):,} links in descending order", fontsize=9)
        axes.set_xticks([])
    axes.grid(visible=False, axis="x")


def _draw_rounds(axes: Axes, curves: Mapping[str, DeviceCurve], runs: Mapping[str, History]) -> None:
    """Draw curves over rounds, with a legend if there are several runs or devices were lost or left."""
    num_rounds = max(run.num_rounds for run in runs.values())
    pad = max(0.03 * (num_rounds - 1), 0.4)
    for number, (name, curve) in enumerate(curves.items()):
        # The band of a single point is a vertical bar; bars of several runs stand side by side.
        x = curve.rounds - (0.5 * pad * number if len(curve.rounds) == 1 else 0)
        own = {"marker": "o" if len(x) <= MAX_MARKED else None, "label": name, "zorder": 3 - 0.1 * number}
        draw_means(axes, x, curve.mean, (curve.low, curve.high), line_style(number) | own)
    first = next(iter(runs.values()))
    ends = ((first.died, RED, "x", "device lost"), (first.left_early, AMBER, "v", LEFT))
    for events, colour, marker, label in ends:
        if events:
            axes.plot(
                [max(event.rounds, 1) for event in events],
                [0] * len(events),
                transform=axes.get_xaxis_transform(),
                color=colour,
                marker=marker,
                linestyle="none",
                clip_on=False,
                label=label,
            )
    axes.set_xlim(1 - pad, num_rounds + pad)
    axes.xaxis.set_major_locator(MaxNLocator(integer=True, min_n_ticks=1))
    block = max(curve.block for curve in curves.values())
    if block > 1:
        axes.set_xlabel(f"round (mean of {block} rounds)", fontsize=9)
    if len(runs) > 1 or first.died or first.left_early:
        axes.legend(frameon=False, fontsize=8)


def _has_snr(run: History) -> bool:
    """Say whether links have an SNR; earlier releases logged one for the ideal radio."""
    return run.started.radio != "ideal" and any(None not in edge.mean_snr_db for edge in run.started.edges)


def _ratio(run: History) -> str:
    if run.started.has_measured_links:
        return "equivalent SNR"
    interfered = any(edge.mean_sinr_db != edge.mean_snr_db for edge in run.started.edges)
    return "mean SINR" if interfered else "mean SNR"


def _draw_links(axes: Axes, links: list[LinkLoss], places: Floats, *, snr_label: str | None) -> list[Line2D]:
    """Draw the links, with a colour bar if they have an SNR; return legend entries for their dashes."""
    shares = [link.lost if link.packets_sent else link.expected for link in links]
    styles = [next(style for style in LOSS_STYLES if share <= style[0]) for share in shares]
    lines = LineCollection(
        [places[list(link.devices)] for link in links],
        colors=PALE if snr_label is None else None,
        linestyles=[dash for _, dash, _ in styles],
        linewidths=1.8 if len(links) <= 100 else 1.0,
    )
    axes.add_collection(lines)
    if snr_label is not None:
        lines.set_array([link.snr_db for link in links])
        lines.set_cmap(SNR_COLOURS)
        bar = axes.figure.colorbar(lines, ax=axes, fraction=0.04, pad=0.02)
        bar.set_label(snr_label, fontsize=9)
        bar.ax.tick_params(labelsize=8)
        bar.outline.set_visible(False)
    return [
        Line2D([], [], color=INK, linestyle=dash, label=label)
        for limit, dash, label in LOSS_STYLES
        if any(style[0] == limit for style in styles)
    ]
