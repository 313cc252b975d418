// The three charts: a metric, the training loss and the consensus distance, over the chosen axis.

import { check, offer } from "./controls.js";
import { byId } from "./dom.js";
import { isNumber, largest, number, smallest } from "./format.js";
import { literal, loadPlotly } from "./library.js";
import { lineOf, MAX_LINES } from "./lines.js";
import { drawSketch } from "./sketch.js";

export const AXES = {
  round: "round",
  wall_s: "wall-clock time (s)",
  air_s: "simulated time (s)",
  bytes: "bytes sent",
  joules: "energy (J)",
};
export const METRICS = "metrics/";
export const MEAN_MODEL = "mean_model_";
export const NOT_TOGETHER = "Devices that did not learn together cannot form the averaged model.";
const AGGREGATION_ERROR = "aggregation_";
export const NMSE = `${AGGREGATION_ERROR}nmse`;
const LOG_FROM_DECADES = 2;
const MOST_TICKS = 5;
const MARKERS_UP_TO = 12;
/** Room for bands beyond the means, as a share of their range. */
const BAND_ROOM = 0.25;
const CONFIG = { displayModeBar: false, showTips: false };

let library = null;
let loading = null;

function labelOf(metric) {
  if (metric === NMSE) return "aggregation error (NMSE)";
  return metric.startsWith(MEAN_MODEL) ? `${metric.slice(MEAN_MODEL.length)}, averaged model` : metric;
}

/** Return the most points that any of some runs or conditions has in each curve, by its key. */
export function countPoints(allCurves, lengthOf) {
  const counts = new Map();
  for (const [key, curve] of allCurves.flatMap(Object.entries)) {
    counts.set(key, Math.max(counts.get(key) ?? 0, lengthOf(curve)));
  }
  return counts;
}

/** Offer the metrics among the names of some curves, and their axes; return the chosen ones. */
export function chooseCurves(score, names, hasAxis, view) {
  const others = names.filter((name) => name.startsWith(METRICS)).map((name) => name.slice(METRICS.length));
  const metrics = [...new Set([score, ...others])];
  const usual = metrics.includes(MEAN_MODEL + score) ? MEAN_MODEL + score : score;
  const metric = metrics.includes(view.metric) ? view.metric : usual;
  const isOffered = (name) => name === "round" || (Object.hasOwn(AXES, name) && hasAxis(name));
  const axis = isOffered(view.axis) ? view.axis : "round";
  const whose = (name) => (metrics.includes(MEAN_MODEL + name) ? ", mean over devices" : "");
  offer("metric", metrics.map((name) => [name, labelOf(name) + whose(name)]), metric);
  check("axis", axis, isOffered);
  return { metric, axis };
}

/** Return the curve of a key and a remark for its label; without an averaged model, the mean over devices. */
export function curveOf(curves, key) {
  const instead = curves[key] ? undefined : curves[key.replace(METRICS + MEAN_MODEL, METRICS)];
  return instead ? [instead, " (mean over devices)"] : [curves[key], ""];
}

/**
 * linesOf(key): the lines of a curve, each {label, style, x, y, band}, where band is [low, high] or null.
 * markOf(key): where a vertical line stands. version: changes with the lines.
 * numPoints: as `countPoints` returns it.
 * fitsMeans: whether wide bands are cut off, so that they do not flatten the lines.
 */
export function drawCharts({ id, version, metric, axis, numPoints, linesOf, markOf, fitsMeans }, redraw) {
  loading ??= loadPlotly().then((loaded) => {
    library = loaded;
    redraw();
  });
  const charts = [
    ["score", METRICS + metric, labelOf(metric)],
    ["loss", "loss", "training loss"],
    ["consensus", "consensus", "consensus distance"],
  ];
  arrange(numPoints, metric);
  for (const [kind, key, name] of charts) {
    const chart = byId(`chart-${kind}`);
    if (chart.parentElement.hidden) continue;
    const lines = linesOf(key);
    const course = lines.length === 1
      ? `from ${number(lines[0].y[0])} to ${number(lines[0].y.at(-1))}`
      : `${lines.length} lines`;
    chart.ariaLabel = `${name} over ${AXES[axis]}, ${course}`;
    const values = lines.flatMap(({ y }) => y.filter(isNumber));
    const decades = kind === "score" && !metric.startsWith(AGGREGATION_ERROR) ? 0 : decadesOf(values);
    const isLog = decades >= LOG_FROM_DECADES;
    if (!library) {
      drawSketch(chart, lines, isLog);
      continue;
    }
    chart.querySelector(".sketch")?.remove();
    const layout = layoutOf(chart, axis, decades, markOf?.(key));
    if (kind === "consensus") layout.yaxis.rangemode = "nonnegative";
    if (axis === "round" && lines.every(({ x }) => x.at(-1) < 2 * MOST_TICKS)) layout.xaxis.dtick = 1;
    if (lines.length > MAX_LINES) layout.hovermode = "closest";
    if (fitsMeans) layout.yaxis.range = rangeOf(lines, values, isLog);
    // Zoom lasts while the run goes on, but not into another chart.
    layout.uirevision = JSON.stringify([id, key, axis, layout.yaxis.type]);
    if (lines.length === 0) {
      layout.annotations = [{
        text: "no values",
        showarrow: false,
        xref: "paper",
        yref: "paper",
        x: 0.5,
        y: 0.5,
      }];
    }
    layout.xaxis.visible = layout.yaxis.visible = lines.length > 0;
    const state = JSON.stringify([layout, version]);
    if (chart.drawn === state) continue;
    chart.drawn = state;
    // A logarithmic axis cannot show a band that reaches 0, so it ends below the chart.
    const floor = isLog && fitsMeans ? 10 ** (layout.yaxis.range[0] - 1) : -Infinity;
    const bands = lines.flatMap((line) => (line.band ? bandOf(line, floor) : []));
    library.react(chart, [...bands, ...lines.map((line) => traceOf(line, lines.length))], layout, CONFIG);
  }
}

/** Hide the charts without values, and give the large place to the loss if the metric has no curve. */
function arrange(numPoints, metric) {
  const [score, loss, consensus] = ["score", "loss", "consensus"].map((kind) =>
    byId(`chart-${kind}`).parentElement
  );
  const hasMetrics = [...numPoints.keys()].some((key) => key.startsWith(METRICS));
  loss.hidden = !numPoints.has("loss");
  consensus.hidden = !numPoints.has("consensus");
  score.hidden = !hasMetrics && !loss.hidden; // one chart stays, and says that there are no values
  const isLossFirst = score.hidden || (numPoints.get("loss") > 1 && !(numPoints.get(METRICS + metric) > 1));
  score.classList.toggle("wide", !isLossFirst);
  loss.classList.toggle("wide", isLossFirst);
  score.parentElement.dataset.count = [score, loss, consensus].filter((one) => !one.hidden).length;
}

export const shadeOf = ({ colour }) => `${colour}2e`;

function traceOf({ label, style, x, y }, numLines) {
  return {
    x,
    y,
    name: literal(label),
    mode: y.length <= (numLines > MAX_LINES ? 1 : MARKERS_UP_TO) ? "lines+markers" : "lines",
    line: lineOf(style),
    marker: { size: 5 },
    hovertemplate: `<b>%{y:.4g}</b> ${literal(label)}<extra></extra>`,
  };
}

function bandOf({ style, x, band: [low, high] }, floor) {
  const edge = { x, mode: "lines", line: { width: 0 }, hoverinfo: "skip" };
  return [
    { ...edge, y: low.map((y) => (y !== null && y < floor ? floor : y)) },
    { ...edge, y: high, fill: "tonexty", fillcolor: shadeOf(style) },
  ];
}

const decadesOf = (values) =>
  values.length > 0 && smallest(values) > 0 ? Math.log10(largest(values) / smallest(values)) : 0;

/** Return the range of the vertical axis: all means, and their bands as far as there is room. */
function rangeOf(lines, means, isLog) {
  const scaled = (value) => (isLog ? Math.log10(Math.max(value, 0)) : value);
  const [low, high] = [smallest(means), largest(means)].map(scaled);
  if (!(low < high)) return undefined;
  const all = [...means, ...lines.flatMap(({ band }) => band?.flat() ?? [])].filter(isNumber).map(scaled);
  const [room, margin] = [BAND_ROOM * (high - low), 0.03 * (high - low)];
  const least = !isLog && low >= 0 ? 0 : -Infinity;
  return [Math.max(smallest(all), low - room, least) - margin, Math.min(largest(all), high + room) + margin];
}

/** The colours of text and grid are those of page.css, so that a change of theme needs no new drawing. */
function layoutOf(chart, axis, decades, marked) {
  const isLog = decades >= LOG_FROM_DECADES;
  const common = { zeroline: false, automargin: true, ticklabelstandoff: 4 };
  return {
    width: chart.clientWidth,
    height: chart.clientHeight,
    margin: { l: 42, r: 10, t: 6, b: 38 },
    paper_bgcolor: "rgba(0,0,0,0)",
    plot_bgcolor: "rgba(0,0,0,0)",
    font: { family: getComputedStyle(chart).fontFamily, size: 11 },
    showlegend: false,
    dragmode: matchMedia("(pointer: coarse)").matches ? false : "zoom", // a finger scrolls the page
    hovermode: axis === "round" ? "x unified" : "closest",
    xaxis: {
      ...common,
      type: "linear",
      title: { text: AXES[axis], standoff: 6 },
      exponentformat: "SI",
      showgrid: false,
      showline: true,
      rangemode: "tozero",
      spikethickness: 1,
    },
    yaxis: {
      ...common,
      type: isLog ? "log" : "linear",
      exponentformat: "e",
      nticks: MOST_TICKS,
      dtick: isLog && decades < MOST_TICKS ? 1 : undefined,
    },
    shapes: isNumber(marked)
      ? [{
        type: "line",
        x0: marked,
        x1: marked,
        yref: "paper",
        y0: 0,
        y1: 1,
        line: { width: 1, color: "#7d8794" },
      }]
      : [],
  };
}
