// Numbers as text. What was not measured is a dash.

const NONE = "–";
const PREFIXES = { "-3": "n", "-2": "µ", "-1": "m", 0: "", 1: "k", 2: "M", 3: "G", 4: "T" };

export const isNumber = Number.isFinite;

export const sum = (values) => values.reduce((total, value) => total + (value ?? 0), 0);

export const largest = (values) => values.reduce((most, value) => (value > most ? value : most), -Infinity);

export const smallest = (values) =>
  values.reduce((least, value) => (value < least ? value : least), Infinity);

export function median(values) {
  const sorted = values.toSorted((a, b) => a - b);
  return (sorted[(sorted.length - 1) >> 1] + sorted[sorted.length >> 1]) / 2;
}

export const count = (value) => (isNumber(value) ? value.toLocaleString("en-US") : NONE);

export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/** Significant digits. */
export function number(value, digits = 4) {
  if (!isNumber(value)) return NONE;
  const size = Math.abs(value);
  if (size === 0) return "0";
  if (size < 1e-3 || size >= 1e7) return value.toExponential(digits - 2);
  return size >= 10 ** (digits - 1) ? count(Math.round(value)) : value.toPrecision(digits);
}

export function percent(share) {
  if (!isNumber(share)) return NONE;
  if (share > 0 && share < 1e-4) return "< 0.01 %";
  return `${share === 0 || share === 1 ? 100 * share : (100 * share).toFixed(share < 0.1 ? 2 : 1)} %`;
}

/** Three digits and a prefix of the unit, as in "23.7 mJ". */
export function amount(value, unit, { lowest = -3, highest = 4 } = {}) {
  if (!isNumber(value)) return NONE;
  if (value === 0) return `0 ${unit}`;
  const rounded = Number(value.toPrecision(3));
  const power = Math.min(highest, Math.max(lowest, Math.floor(Math.log10(Math.abs(rounded)) / 3)));
  return `${number(value / 1000 ** power, 3)} ${PREFIXES[power]}${unit}`;
}

export const seconds = (value) => amount(value, "s", { highest: 0 });

export const joules = (value) => amount(value, "J");

export const bytes = (value) => amount(value, "B", { lowest: 0 });
