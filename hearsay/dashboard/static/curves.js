// The curves of the compared runs.

import {
  AXES,
  chooseCurves,
  countPoints,
  curveOf,
  drawCharts,
  MEAN_MODEL,
  METRICS,
  NOT_TOGETHER,
  shadeOf,
} from "./charts.js";
import { byId, fill, html, svg } from "./dom.js";
import { sampleOf } from "./lines.js";

const isAveraged = (key) => key.startsWith(METRICS + MEAN_MODEL);

/**
 * Return the curve whose last point ends that of the averaged model, if the run finished without a coordinator.
 * Devices then evaluate only their own models, whose mean is the result of the run.
 */
function endOf(run, key) {
  const isCut = isAveraged(key) && run?.curves[key] && run.status === "finished" &&
    run.summary?.mean_model_score === null;
  return isCut ? run.curves[key.replace(MEAN_MODEL, "")] : undefined;
}

/** compared: {label, style, run} of each line; run is undefined until it has arrived. */
export function drawCurves(run, compared, view, redraw) {
  const hasAxis = (name) => Object.values(run.curves).every((curve) => curve[name] !== null);
  const isTogether = compared.every(({ run: one }) => !one?.summary?.reach?.warnings.length);
  const numPoints = countPoints(compared.map(({ run: one }) => one?.curves ?? {}), ({ mean }) => mean.length);
  const { metric, axis } = chooseCurves(run.score.name, [...numPoints.keys()], hasAxis, view);
  const isAlone = compared.length === 1;
  const linesOf = (key) =>
    compared.flatMap(({ label, style, run: one }) => {
      const [curve, remark] = curveOf(one?.curves ?? {}, key);
      if (!curve?.[axis]) return [];
      const band = isAlone && key !== "consensus" && !isAveraged(key) ? [curve.low, curve.high] : null;
      const name = isAlone ? (isAveraged(key) ? "averaged model" : "mean") : label + remark;
      const valuesOf = (column) => [...curve[column], ...(endOf(one, key)?.[column].slice(-1) ?? [])];
      return { label: name, style, x: valuesOf(axis), y: valuesOf("mean"), band };
    });
  const markOf = (key) => {
    const own = run.curves[key];
    return view.round !== null && own?.[axis][own.round.findLastIndex((round) => round <= view.round)];
  };
  const version = compared.map(({ label, run: one }) => [label, one?.id, one?.version]);
  drawKey(run, compared, METRICS + metric, axis, isTogether);
  drawCharts({ id: run.id, version, metric, axis, numPoints, linesOf, markOf }, redraw);
}

function drawKey(run, compared, key, axis, isTogether) {
  const band = svg(
    "svg",
    { width: 16, height: 12 },
    svg("rect", { width: 16, height: 12, fill: shadeOf(compared[0].style) }),
  );
  const lacks = (one) => {
    if (!one) return " (not read)";
    if (Object.values(one.curves).some((curve) => curve[axis] === null)) return ` (no ${AXES[axis]})`;
    const [curve, remark] = curveOf(one.curves, key);
    return curve ? remark : ` (no ${key.slice(METRICS.length)})`;
  };
  const hasParts = run.has_parts && !isAveraged(key);
  const block = run.curves.loss?.block ?? 1;
  fill(
    byId("curve-key"),
    compared.length === 1
      ? [
        html(
          "span",
          {},
          sampleOf(compared[0].style),
          isAveraged(key) ? "averaged model; loss: mean over devices" : "mean over devices",
        ),
        html(
          "span",
          {},
          band,
          `range over devices${hasParts ? ", on parts of the test set before the last round" : ""}`,
        ),
      ]
      : compared.map(({ label, style, run: one }) => html("span", {}, sampleOf(style), label + lacks(one))),
    block > 1 && html("span", {}, `each point is the mean of ${block} rounds`),
    compared.some(({ run: one }) => endOf(one, key)) &&
      html("span", {}, "without a final averaged model, the last point is the mean over devices"),
    !isTogether && isAveraged(key) && html("span", {}, NOT_TOGETHER),
  );
}
