// The map of devices and links.

import { byId, fill, html, svg } from "./dom.js";
import { amount, count, isNumber, largest, number, percent, plural, smallest } from "./format.js";
import { chosenLinks, gradeOf, GRADES, rowsOf } from "./links.js";
import { spread } from "./spread.js";

const ALL_LINKS_UP_TO = 80;
const WORST_LINKS = 25;
const MAX_MESH = 5000;
const NUMBERS_UP_TO = 40;
const MAX_LABELS = 3;
const TRAIL_FRAMES = 12;
const MARGIN_PX = 22;

export function drawMap(run, frames, view, choose) {
  const map = byId("map");
  const frame = frames.at(-1);
  const isCrowded = run.devices.length > NUMBERS_UP_TO;
  map.classList.toggle("crowded", isCrowded);
  const marks = run.devices.map((one) => markOf(one, frame, run.stragglers.devices));

  // Of many links only the worst stand out; all others are one faint path.
  const all = chosenLinks(run, frame, view);
  const isDense = all.length > ALL_LINKS_UP_TO;
  const links = isDense ? all.slice(0, WORST_LINKS).filter(isLossy) : all;
  drawKey(run, marks, isDense ? `highlighted: the worst ${links.length} of ${count(all.length)}` : "");

  // The map gets the room that its key leaves.
  const { width, height } = map.getBoundingClientRect();
  // A run whose positions have no effect has a layout of its graph instead, without a scale.
  const { layout } = run;
  const { place, pxPerM } = project(layout ? boundsOf(layout) : run.bounds_m, width, height - MARGIN_PX / 2);
  const placeIn = ({ x_m, y_m }, device) =>
    layout ? place(...layout[device]) : place(x_m[device], y_m[device]);

  // Likewise, of many devices only those have their number that the page speaks of.
  const worst = links.slice(0, MAX_LABELS).filter(isLossy);
  const notable = [...worst, ...links.filter((link) => link.is_bad).slice(0, 1)];
  const named = new Set([view.device, ...notable.flatMap(({ a, b }) => [a, b])]);
  const isNamed = (device) => !isCrowded || named.has(device) || namesOf(marks[device]).length > 0;
  const radius = marks.length <= 16 ? 13 : 10;
  const dot = Math.max(2, Math.min(4.5, 50 / Math.sqrt(marks.length)));
  const points = spread(
    marks.map((_, device) => placeIn(frame, device)),
    marks.map((mark, device) => (isNamed(device) ? outerRadius(mark, radius) + 1.5 : dot + 0.5)),
    width,
    height - MARGIN_PX / 2,
  );
  const trails = run.moves &&
    run.devices.map(({ device }) =>
      svg("polyline", {
        class: "trail",
        points: frames.slice(-TRAIL_FRAMES).map((one) => placeIn(one, device)).join(" "),
      })
    );
  const segment = ({ a, b }) => `M${points[a]}L${points[b]}`;
  const mesh = isDense &&
    svg("path", { class: "mesh", d: all.slice(links.length, MAX_MESH).map(segment).join("") });
  const lines = links.toReversed().map((link) =>
    svg(
      "path",
      { class: `link grade-${gradeOf(link.failed ?? 0)}`, d: segment(link) },
      svg("title", {}, `link ${link.a} – ${link.b}: ${percent(link.failed)} lost`),
    )
  );

  const devices = run.devices.map(({ device }) => device).toSorted((a, b) => isNamed(a) - isNamed(b)).map(
    (device) => {
      const isChosen = device === view.device;
      const pointerdown = () => choose({ device: isChosen ? null : device });
      return svg(
        "g",
        {
          class: isChosen && "chosen",
          "data-device": device,
          transform: `translate(${points[device]})`,
          pointerdown,
        },
        svg("title", {}, describe(run, frame, device, marks[device])),
        isNamed(device) ? symbol(marks[device], radius, `${device}`) : symbol(marks[device], dot, ""),
      );
    },
  );

  map.ariaLabel = `Map of ${plural(points.length, "device")} and ${
    plural(all.length, "link")
  }; its numbers are in the tables`;
  const covered = points.filter((_, device) => isNamed(device));
  fill(
    map,
    mesh,
    trails,
    lines,
    devices,
    labels(worst, points, covered, radius),
    !layout && scaleBar(pxPerM, width, height),
  );
}

const isLossy = ({ failed }) => gradeOf(failed ?? 0) > 0;

function boundsOf(points) {
  const [xs, ys] = [0, 1].map((axis) => points.map((point) => point[axis]));
  return [smallest(xs), smallest(ys), largest(xs), largest(ys)];
}

/** Fit a box in metres into one in pixels, with the same scale on both axes. */
function project([x0, y0, x1, y1], width, height) {
  const scales = [(width - 2 * MARGIN_PX) / (x1 - x0), (height - 2 * MARGIN_PX) / (y1 - y0)].filter(isNumber);
  const pxPerM = scales.length > 0 ? Math.min(...scales) : 0;
  const place = (x, y) =>
    [width / 2 + (x - (x0 + x1) / 2) * pxPerM, height / 2 - (y - (y0 + y1) / 2) * pxPerM].map((px) =>
      Math.round(10 * px) / 10
    );
  return { place, pxPerM };
}

function markOf({ device, attack, diverged }, frame, stragglers) {
  return {
    lost: frame.state[device] === "lost",
    left: frame.state[device] === "left",
    absent: frame.state[device] === "absent",
    attacker: Boolean(attack),
    diverged: diverged !== null && diverged <= frame.round,
    straggler: stragglers.includes(device),
  };
}

const namesOf = (mark) => Object.keys(mark).filter((name) => mark[name]);

/** Return the radius of a circle around the symbol of a device. */
function outerRadius(mark, r) {
  const body = mark.lost || mark.attacker || mark.diverged ? 1.45 * r : r;
  return mark.straggler ? Math.max(body, ringRadius(mark, r)) : body;
}

const ringRadius = (mark, r) => r + (mark.attacker ? 7 : 4);

function symbol(mark, r, text) {
  const [corner, arm] = [1.35 * r, 1.05 * r];
  return svg(
    "g",
    { class: ["device", ...namesOf(mark)].join(" ") },
    mark.straggler && svg("circle", { class: "ring", r: ringRadius(mark, r) }),
    mark.lost &&
      svg("path", { class: "cross", d: `M${-arm},${-arm}L${arm},${arm}M${-arm},${arm}L${arm},${-arm}` }),
    mark.attacker
      ? svg("path", { class: "body", d: `M0,${-corner}L${corner},0L0,${corner}L${-corner},0Z` })
      : mark.diverged
      ? svg("rect", { class: "body", x: -r, y: -r, width: 2 * r, height: 2 * r })
      : svg("circle", { class: "body", r: mark.lost && !text ? r / 2 : r }),
    text && svg("text", { "font-size": text.length > 2 ? 9 : Math.min(12, 1.1 * r) }, text),
  );
}

function describe({ score, layout, has_parts: hasParts }, frame, device, mark) {
  const part = hasParts ? " (on a part of the test set, except at the end)" : "";
  const place = layout ? "" : ` at (${number(frame.x_m[device], 3)}, ${number(frame.y_m[device], 3)}) m`;
  return [
    `device ${device}${place}`,
    ...namesOf(mark),
    isNumber(frame.score[device]) && `${score.name} ${number(frame.score[device])}${part}`,
    isNumber(frame.loss[device]) && `loss ${number(frame.loss[device])}`,
  ].filter(Boolean).join(", ");
}

/** Write the losses of the worst links on them, where that covers neither a device nor another label. */
function labels(links, points, covered, radius) {
  const taken = covered.map((point) => [point, 24 + radius, 9 + radius]);
  const isFree = ([x, y]) => taken.every(([[u, v], dx, dy]) => Math.abs(x - u) > dx || Math.abs(y - v) > dy);
  return links.map(({ a, b, failed }) => {
    const along = (share) =>
      [0, 1].map((axis) => points[a][axis] + share * (points[b][axis] - points[a][axis]));
    const spot = [0.5, 0.35, 0.65].map(along).find(isFree);
    if (!spot) return null;
    taken.push([spot, 52, 20]);
    return svg(
      "g",
      { class: "label", transform: `translate(${spot})` },
      svg("rect", { x: -24, y: -9, width: 48, height: 18, rx: 9 }),
      svg("text", {}, percent(failed)),
    );
  });
}

function scaleBar(pxPerM, width, height) {
  if (pxPerM <= 0) return null;
  const most = width / 5 / pxPerM;
  const power = 10 ** Math.floor(Math.log10(most));
  const metres = [5, 2, 1].map((factor) => factor * power).find((length) => length <= most) ?? power;
  return svg(
    "g",
    { class: "scale", transform: `translate(1,${height - 4})` },
    svg("path", { d: `M0,-4V0H${metres * pxPerM}V-4` }),
    svg("text", { x: metres * pxPerM + 6 }, amount(metres, "m", { highest: 1 }).replace(/\.0+ /, " ")),
  );
}

function drawKey(run, marks, note) {
  const hasGrades = run.has_radio || rowsOf(run.links).some(({ failed }) => failed > 0);
  const entry = (picture, name) => html("span", {}, picture, name);
  const line = (kind) => svg("svg", { width: 26, height: 12 }, svg("path", { class: kind, d: "M1,6H25" }));
  fill(
    byId("map-key"),
    hasGrades && html("span", {}, run.has_radio ? "Packet loss" : "Not delivered"),
    hasGrades && GRADES.map(({ name }, grade) => entry(line(`link grade-${grade}`), name)),
    [...new Set(marks.flatMap(namesOf))].map((name) =>
      entry(
        svg("svg", { width: 20, height: 20, viewBox: "-10 -10 20 20" }, symbol({ [name]: true }, 5, "")),
        name === "lost" ? "device lost" : name,
      )
    ),
    run.moves && entry(line("trail"), "trajectory"),
    note && html("span", {}, note),
  );
}
