// Loads plotly.js after the first picture, since it is by far the largest part of the page.

import { byId, html } from "./dom.js";

/** Resolve to the library. */
export async function loadPlotly() {
  const embedded = byId("chart-library");
  const src = embedded ? await unpacked(embedded.textContent) : "static/plotly.min.js";
  await new Promise((resolve, reject) => {
    document.head.append(
      html("script", { src, load: resolve, error: () => reject(new Error("plotly.js did not load")) }),
    );
  });
  return globalThis.Plotly;
}

/** Return the address of a script that is given as base64 of gzip. */
async function unpacked(base64) {
  const text = atob(base64);
  const packed = new Uint8Array(text.length);
  for (let i = 0; i < text.length; i++) packed[i] = text.codePointAt(i);
  const stream = new Blob([packed]).stream().pipeThrough(new DecompressionStream("gzip"));
  return URL.createObjectURL(
    await new Response(stream, { headers: { "Content-Type": "text/javascript" } }).blob(),
  );
}

/** plotly.js reads tags, entities and %{…} in its labels. Return a text that it shows as it is. */
export const literal = (text) => text.replaceAll(/[&<>%$]/g, (sign) => `&#${sign.codePointAt(0)};`);
