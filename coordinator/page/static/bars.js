// What the timeline and the energy have in common: a row for each device, with a bar of parts.

import { html, svg } from "./dom.js";

const IN_ORDER_UP_TO = 12;

/** Return few devices in the order of their numbers. Of many only the top is in sight, so the largest come first. */
export function ordered(devices, size) {
  return devices.length <= IN_ORDER_UP_TO
    ? devices
    : devices.toSorted((one, other) => size(other) - size(one));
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
