// The line of each run in the charts. Any two differ in their dashes, so that colours are not needed.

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

export function lineOf(place) {
  const dash = DASHES[place].split(" ").map((length) => `${length}px`).join(",");
  return { color: COLOURS[place % COLOURS.length], dash: place === 0 ? "solid" : dash, width: 2 };
}

export const pathOf = (place, d) =>
  svg("path", {
    d,
    fill: "none",
    stroke: lineOf(place).color,
    "stroke-width": 2,
    "stroke-dasharray": DASHES[place] || null,
  });

export const sampleOf = (place) =>
  svg("svg", { width: 32, height: 12, "aria-hidden": "true" }, pathOf(place, "M0,6H32"));
