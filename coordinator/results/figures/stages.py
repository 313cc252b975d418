"""`stages.png`: the metrics that all stages of an experiment have, over their rounds in turn."""

from collections.abc import Mapping
from pathlib import Path

from matplotlib.figure import Figure

from coordinator.results.figures.drawing import COLOURS, PALE, default_style, draw_means, dress, save_whole
from coordinator.results.figures.series import band_note, progress_of
from coordinator.results.history.history import History


@default_style()
def draw_stages(stages: Mapping[str, History], path: Path) -> None:
    """Draw the stages into a PNG file; nothing if they share no metric."""
    metrics = [
        name
        for name in next(iter(stages.values())).metrics
        if all(name in run.metrics for run in stages.values())
    ]
    if not metrics:
        return
    has_mean = any(run.mean_model for run in stages.values())
    aside = "averaged model, where evaluated" if has_mean else band_note(stages.values())
    figure = Figure(figsize=(4.6 * len(metrics), 3.9), dpi=140, layout="constrained")
    for axes, metric in zip(figure.subplots(1, len(metrics), squeeze=False)[0], metrics, strict=True):
        dress(axes, metric, "round", metric, aside=aside)
        before = 0
        for number, (name, run) in enumerate(stages.items()):
            curve = progress_of(run, metric)
            style = {"color": COLOURS[number % len(COLOURS)], "marker": "o", "label": name}
            draw_means(axes, before + curve.rounds, curve.mean, (curve.low, curve.high), style)
            if before:
                axes.axvline(before, color=PALE, linewidth=1)
            before += run.num_rounds
        if axes.dataLim.ymin >= 0:  # own rewards may be negative
            axes.set_ylim(bottom=0)
        axes.set_xlim(0, before)
    figure.legend(*figure.axes[0].get_legend_handles_labels(), loc="outside lower center", ncols=len(stages))
    save_whole(figure, path)
