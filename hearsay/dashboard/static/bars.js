// What the timeline and the energy have in common: a row for each device, with a bar of parts.

import { html, svg } from "./dom.js";

export const FEW_ROWS = 12;

/** Return the devices that get a row: few by their numbers; of many the largest, and the chosen one. */
export function listed(devices, size, { hasAllRows, device: chosen }) {
  if (devices.length <= FEW_ROWS) return devices;
  const sorted = devices.toSorted((one, other) => size(other) - size(one));
  return sorted.filter(({ device }, place) => hasAllRows || place < FEW_ROWS || device === chosen);
}

export function deviceRow({ device, state, attack }, chosen, tags, ...cells) {
  const words = [...tags, state !== "alive" && state, attack && "attacker"].filter(Boolean);
  return html(
    "tr",
    { "data-device": device, class: device === chosen && "chosen" },
    html(
      "th",
      { scope: "row" },
      `${device}`,
      words.map((word) => [" ", html("span", { class: `tag ${word}` }, word)]),
    ),
    cells,
  );
}

/** parts: {kind, start, size, title}, with start and size as shares of the width. */
export function bar(parts, label) {
  const share = (value) => `${(100 * value).toFixed(2)}%`;
  return svg(
    "svg",
    { class: "bar", role: "img", "aria-label": label },
    parts.filter(({ size }) => size >= 0.0005).map(({ kind, start, size, title }) =>
      svg(
        "rect",
        { class: `part-${kind}`, x: share(start), width: share(size), height: "100%" },
        svg("title", {}, title),
      )
    ),
  );
}

/** Lay [kind, size, title] triples end to end. */
export function stack(triples, start = 0) {
  let end = start;
  return triples.map(([kind, size, title]) => {
    end += size;
    return { kind, start: end - size, size, title };
  });
}

export const keyOf = (kind, name) =>
  html(
    "span",
    {},
    svg("svg", { width: 16, height: 12 }, svg("rect", { class: `part-${kind}`, width: 16, height: 12 })),
    name,
  );
