// The line of each run or condition in the charts. Lines differ in their dashes as well as their colours.

import { svg } from "./dom.js";

/** Readable on light and dark ground. */
const COLOURS = ["#2f7ed8", "#e07b00", "#0f9d76", "#cc5fa2", "#8a6fe0", "#7d8794"];
const DASHES = [
  "",
  "7 3",
  "2 3",
  "9 3 2 3",
  "14 4",
  "2 6",
  "9 3 2 3 2 3",
  "4 2",
  "16 3 2 3",
  "4 7",
  "2 2 2 7",
  "7 2 7 7",
];

export const MAX_LINES = DASHES.length;

/** Return the style of one of `total` lines. If the palette is too small, colours run from violet to red. */
export function styleOf(place, total = 0) {
  const colour = total > COLOURS.length
    ? hue(280 * (1 - place / (total - 1)))
    : COLOURS[place % COLOURS.length];
  return total > MAX_LINES
    ? { colour, dashes: DASHES[place % 2], width: 1.3 }
    : { colour, dashes: DASHES[place], width: 2 };
}

/** The run that has each style. */
let owners = [];

/** Return the styles of the compared runs by their ids. A run keeps its style while others come and go. */
export function stylesOf(ids) {
  const added = ids.filter((id) => !owners.includes(id));
  owners = DASHES.map((_, place) => (ids.includes(owners[place]) ? owners[place] : added.shift()));
  return new Map(ids.map((id) => [id, styleOf(owners.indexOf(id))]));
}

/** Return the colour hsl(degrees 70% 46%) as #rrggbb. */
function hue(degrees) {
  const channel = (offset) => {
    const sector = (offset + degrees / 30) % 12;
    const share = 0.46 - 0.322 * Math.max(-1, Math.min(sector - 3, 9 - sector, 1));
    return Math.round(255 * share).toString(16).padStart(2, "0");
  };
  return `#${[0, 8, 4].map(channel).join("")}`;
}

export const lineOf = ({ colour, dashes, width }) => ({
  color: colour,
  dash: dashes ? dashes.split(" ").map((length) => `${length}px`).join(",") : "solid",
  width,
});

export const pathOf = ({ colour, dashes }, d) =>
  svg("path", { d, fill: "none", stroke: colour, "stroke-width": 2, "stroke-dasharray": dashes || null });

export const sampleOf = (style) =>
  svg("svg", { width: 32, height: 12, "aria-hidden": "true" }, pathOf(style, "M0,6H32"));
