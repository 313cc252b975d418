"""`report.png`: one run in nine panels, drawn from its events.

Rounds count from 1, as in the live view. Times are wall-clock times unless they are called simulated.
"""

from collections.abc import Mapping
from io import BytesIO
from math import floor, log10
from pathlib import Path

import numpy as np
from matplotlib.axes import Axes
from matplotlib.collections import LineCollection
from matplotlib.colors import LinearSegmentedColormap
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import FuncFormatter, MaxNLocator

from coordinator.results.figures.cost_panels import draw_energy, draw_energy_per_link, draw_simulated_time
from coordinator.results.figures.drawing import (
    COMPUTING,
    INK,
    PALE,
    RECEIVING,
    RED,
    RUN_STYLES,
    SENDING,
    SLOT_WAIT,
    WAITING,
    Dash,
    count,
    default_style,
    dress,
    log_scale_if_wide,
    note_aside,
    percent,
    plain,
    save_whole,
    say,
    stack_per_device,
)
from coordinator.results.figures.series import (
    LinkLoss,
    consensus,
    link_losses,
    mean_stages_wall_s,
    over_devices,
    progress_of,
)
from coordinator.results.history.history import History
from coordinator.results.history.thinning import DeviceCurve
from protocol.arrays import Floats
from protocol.wire.messages.from_device import Stages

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
# A higher SNR is darker, and the lightest colour is still visible on white.
SNR_COLOURS = LinearSegmentedColormap.from_list("snr", ("#F2B84B", "#4FA69B", "#1B3A6B"))
LOSS_STYLES: tuple[tuple[float, Dash, str], ...] = (
    (0.01, "-", "up to 1 %"),
    (0.1, (0, (4, 1.5)), "up to 10 %"),
    (float("inf"), (0, (1, 1.2)), "above 10 %"),
)
AMBER = "#B35900"
LEFT = "device left, budget exhausted"
MAX_MARKED = 20
MAX_LABELLED = 128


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
    figure = Report(figsize=(14, 12.6), dpi=140, layout="constrained")
    figure.suptitle(f"{title}\n{headline(run)}", x=0.008, ha="left", fontsize=11, color=INK, parse_math=False)
    # Each row has its own layout, so that colour bar and legends below do not narrow the curves above.
    above, middle, below = figure.subfigures(3, 1, squeeze=False, hspace=0.03).flat
    score, loss, consensus = above.subplots(1, 3)
    packets, graph, stages = middle.subplots(1, 3)
    time, energy, links = below.subplots(1, 3)
    draw_score(score, runs)
    draw_loss(loss, runs)
    draw_consensus(consensus, runs)
    draw_packet_loss(packets, run)
    draw_graph(graph, run)
    draw_stages(stages, run)
    draw_simulated_time(time, run)
    draw_energy(energy, run)
    draw_energy_per_link(links, run)
    return figure


def headline(run: History) -> str:
    """Return one line with the size of the run, how it ended, and its faults."""
    rounds = min((run.ended.rounds[device] for device in run.stayed), default=0)
    longest = max(run.finished.values(), default=0)
    done = f"{rounds} to {count(longest, 'round')}" if longest > rounds else count(rounds, "round")
    faults = sum(link.missing["wall"] for link in run.links.values())
    attackers = run.started.attackers
    links = count(len(link_losses(run)), "changing link" if run.started.links_change else "link")
    return (
        f"{count(run.num_devices, 'device')}, {links}, "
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
    aside = "averaged model; bar: devices" if has_mean else "mean and range over devices"
    dress(axes, score if is_logged else f"test {score}", "round", score, aside=aside)
    curves = {}
    for number, (name, run) in enumerate(runs.items()):
        curves[name + " (mean over devices)" * (has_mean and not run.mean_model)] = progress_of(run, score)
        if run.mean_model:
            last, colour = over_devices(run, score), RUN_STYLES[number % len(RUN_STYLES)][0]
            axes.vlines(last.rounds, last.low, last.high, color=colour, alpha=0.4, linewidth=3)
            axes.plot(last.rounds, last.mean, color=colour, linestyle="none", marker="_", markersize=8)
    _draw_rounds(
        axes, curves, runs, nothing="no metric was logged" if is_logged else "no round was evaluated"
    )


def draw_loss(axes: Axes, runs: Mapping[str, History]) -> None:
    """Draw training loss: the mean over devices, and a band from the lowest loss to the highest."""
    is_logged = next(iter(runs.values())).started.has_script
    label = "loss" if is_logged else "cross-entropy [nat]"
    dress(axes, "training loss", "round", label, aside="mean and range over devices")
    curves = {name: over_devices(run, "loss") for name, run in runs.items()}
    _draw_rounds(axes, curves, runs, nothing="no loss was logged" if is_logged else "no round was trained")
    log_scale_if_wide(axes, np.concatenate([curve.mean for curve in curves.values()]))
    broken = next(iter(curves.values())).not_finite
    if broken:
        devices = count(max(broken.values()), "device")
        note_aside(axes, f"not finite on up to {devices}, first in round {min(broken)}", RED)


def draw_consensus(axes: Axes, runs: Mapping[str, History]) -> None:
    """Draw the consensus distance: root mean square over devices, estimated from sampled coordinates."""
    dress(axes, "consensus distance", "round", "L2 distance to the mean parameters", aside="RMS over devices")
    curves = {name: consensus(run) for name, run in runs.items()}
    has_rounds = any(run.num_measured for run in runs.values())
    _draw_rounds(
        axes, curves, runs, nothing="parameters stay at the sites" if has_rounds else "no round was completed"
    )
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
    dress(
        axes,
        "packet loss",
        f"{_ratio(run)} of the link [dB]",
        "packet loss [%]",
        aside="one marker per link" + (", mean of both directions" if directed else ""),
    )
    links = sorted(link_losses(run), key=lambda link: link.snr_db)
    if not links:
        say(axes, "no links: devices exchange nothing")
        return
    snr_db, expected, sent, on_air, corrupted, lost = np.array(
        [
            (link.snr_db, link.expected, link.packets_sent, link.transmissions, link.corrupted, link.lost)
            for link in links
        ]
    ).T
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
        (corrupted, on_air, "failed CRC", RUN_STYLES[0][0], "none", 0.6 * area),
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
    axes.yaxis.set_major_formatter(FuncFormatter(plain))
    # Markers can lie anywhere in the panel: those of a weak radio fill its upper edge.
    axes.legend(loc="upper center", bbox_to_anchor=(0.5, -0.15), frameon=False, fontsize=8, labelspacing=0.3)


def draw_graph(axes: Axes, run: History) -> None:
    """Draw devices at their positions, and links with their SNR as colour and their packet loss as dashes."""
    links = link_losses(run)
    title = "links of all rounds" if run.started.links_change else "topology"
    dress(axes, title, "x [m]", "y [m]", aside="dashes: packets lost" if links else "")
    axes.set_aspect("equal", adjustable="datalim")
    axes.margins(0.08)
    axes.grid(visible=False)
    places_m = np.array(run.started.positions_m)
    keys = _draw_links(axes, links, places_m, label=f"{_ratio(run)} [dB]")
    area = float(np.clip(6000 / run.num_devices, 16, 170))
    dead = sorted({death.device for death in run.died})
    left = sorted({event.device for event in run.left_early})
    edges = [RED if device in dead else AMBER if device in left else INK for device in range(run.num_devices)]
    axes.scatter(places_m[:, 0], places_m[:, 1], s=area, color="white", edgecolors=edges, zorder=4)
    if run.num_devices <= MAX_LABELLED:
        for device, (x_m, y_m) in enumerate(places_m):
            axes.annotate(
                str(device),
                (x_m, y_m),
                ha="center",
                va="center_baseline",
                fontsize=0.55 * area**0.5 + 1,
                color=edges[device],
                zorder=5,
            )
    if dead:  # a cross behind the circle, larger than it
        axes.scatter(
            places_m[dead, 0], places_m[dead, 1], s=3 * area, marker="x", color=RED, linewidths=2.5, zorder=3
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
    if not seconds.any():
        say(axes, "no round was completed")
        return
    unit, scale = ("ms", 1e3) if seconds.sum(axis=0).max() < 1 else ("s", 1.0)
    axes.set_ylabel(f"wall-clock time [{unit}]", fontsize=9)
    names = [STAGE_LABELS.get(name, name) for name in Stages.model_fields]
    stack_per_device(axes, dict(zip(names, seconds * scale, strict=True)), STAGE_COLOURS)


def _draw_rounds(
    axes: Axes, curves: Mapping[str, DeviceCurve], runs: Mapping[str, History], *, nothing: str
) -> None:
    """Draw curves over rounds, with a legend if there are several runs or devices were lost or left."""
    if not any(curve.rounds.size for curve in curves.values()):
        say(axes, nothing)
        return
    num_rounds = max(run.num_rounds for run in runs.values())
    pad = max(0.03 * (num_rounds - 1), 0.4)
    for number, (name, curve) in enumerate(curves.items()):
        colour, dash = RUN_STYLES[number % len(RUN_STYLES)]
        lone = len(curve.rounds) == 1
        # The band of a single point is a vertical bar; bars of several runs stand side by side.
        x = curve.rounds - (0.5 * pad * number if lone else 0)
        axes.plot(
            x,
            curve.mean,
            color=colour,
            linestyle=dash,
            linewidth=1.7,
            marker="o" if len(x) <= MAX_MARKED else None,
            markersize=5 if lone else 3,
            label=name,
            zorder=3 - 0.1 * number,
        )
        if lone:
            axes.vlines(x, curve.low, curve.high, color=colour, alpha=0.4, linewidth=3)
        else:
            shade = 0.22 if number == 0 else 0.1
            axes.fill_between(x, curve.low, curve.high, color=colour, alpha=shade, linewidth=0)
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


def _ratio(run: History) -> str:
    if run.started.has_measured_links:
        return "equivalent SNR"
    interfered = any(edge.mean_sinr_db != edge.mean_snr_db for edge in run.started.edges)
    return "mean SINR" if interfered else "mean SNR"


def _draw_links(axes: Axes, links: list[LinkLoss], places_m: Floats, *, label: str) -> list[Line2D]:
    """Draw the links with their colour bar; return legend entries for the dashes that occur."""
    if not links:
        return []
    shares = [link.lost if link.packets_sent else link.expected for link in links]
    styles = [next(style for style in LOSS_STYLES if share <= style[0]) for share in shares]
    lines = LineCollection(
        [places_m[list(link.devices)] for link in links],
        array=[link.snr_db for link in links],
        cmap=SNR_COLOURS,
        linestyles=[dash for _, dash, _ in styles],
        linewidths=1.8 if len(links) <= 100 else 1.0,
    )
    axes.add_collection(lines)
    bar = axes.figure.colorbar(lines, ax=axes, fraction=0.04, pad=0.02)
    bar.set_label(label, fontsize=9)
    bar.ax.tick_params(labelsize=8)
    bar.outline.set_visible(False)
    return [
        Line2D([], [], color=INK, linestyle=dash, label=label)
        for limit, dash, label in LOSS_STYLES
        if any(style[0] == limit for style in styles)
    ]
