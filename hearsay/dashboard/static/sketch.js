// Curves without axes, until the chart library has started: that can take seconds.

import { fill, svg } from "./dom.js";
import { isNumber, largest, number, smallest } from "./format.js";
import { pathOf } from "./lines.js";

const MARGIN_PX = { left: 52, right: 10, top: 10, bottom: 38 };

/** curves: {style, x, y} of each line. */
export function drawSketch(chart, curves, isLog) {
  const lines = curves.map((curve) =>
    curve.y.map((y, i) => [curve.x[i], y]).filter((point) => point.every(isNumber))
  );
  const [xs, ys] = [0, 1].map((side) => lines.flat().map((point) => point[side]));
  const [end, low, high] = [largest(xs), smallest(ys), largest(ys)];
  const { left, right, top, bottom } = MARGIN_PX;
  const { clientWidth: width, clientHeight: height } = chart;
  const across = (x) => left + (width - left - right) * x / (end || 1);
  const below = (y) => (isLog ? Math.log(high / y) : high - y);
  const down = (y) => top + (height - top - bottom) * below(y) / (below(low) || 1);
  const label = (y) =>
    svg("text", { x: left - 4, y: down(y) + 4, "text-anchor": "end", "font-size": 11 }, number(y, 3));
  fill(
    chart,
    ys.length > 0 && svg(
      "svg",
      { class: "sketch", width, height },
      label(high),
      low < high && label(low),
      lines.map((points, i) =>
        points.length > 0 &&
        pathOf(curves[i].style, `M${points.map(([x, y]) => [across(x), down(y)]).join("L")}`)
      ),
    ),
  );
}
