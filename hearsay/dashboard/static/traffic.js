// The real traffic of a run with links between hosts.

import { byId, fill, html, write } from "./dom.js";
import { amount, bytes, isNumber, plural, seconds } from "./format.js";

const MAX_ROWS = 25;
const KINDS = { real: "all", link: "links", control: "control", file: "checkpoints, files" };

export function drawTraffic(run, { device }) {
  const traffic = run.summary?.real_traffic;
  byId("traffic").hidden = !traffic;
  if (!traffic) return;
  const rate = (link) => link.throughput_bytes_per_s;
  const links = traffic.links
    .filter((link) => device === null || link.sender === device || link.receiver === device)
    .toSorted((one, other) => (rate(one) ?? 0) - (rate(other) ?? 0));
  drawTable("real-links", "link", ["route", "bytes", "throughput", "round trip"], links, (link) => [
    `${link.sender} → ${link.receiver}`,
    link.route,
    bytes(link.real_bytes),
    amount(isNumber(rate(link)) ? 8 * rate(link) : null, "bit/s", { lowest: 0 }),
    seconds(link.round_trip_wall_s),
  ]);
  const devices = traffic.devices
    .filter((one) => device === null || one.device === device)
    .toSorted((one, other) => other.real_bytes_sent - one.real_bytes_sent);
  drawTable("real-devices", "device", Object.values(KINDS), devices, (one) => [
    `${one.device}`,
    ...Object.keys(KINDS).map((kind) =>
      `${bytes(one[`${kind}_bytes_sent`])} / ${bytes(one[`${kind}_bytes_received`])}`
    ),
  ]);
}

/** Fill the card with this id; cellsOf returns the name of an item, and its value in each column. */
export function drawTable(id, noun, columns, items, cellsOf) {
  const head = html(
    "tr",
    {},
    html("th", { class: "prose" }, noun),
    columns.map((name) => html("th", {}, name)),
  );
  const rows = items.slice(0, MAX_ROWS).map(cellsOf).map(([name, ...cells]) =>
    html("tr", {}, html("th", { scope: "row" }, name), cells.map((cell) => html("td", {}, cell)))
  );
  fill(byId(id).querySelector("table"), html("thead", {}, head), html("tbody", {}, rows));
  const some = items.length > MAX_ROWS ? `${MAX_ROWS} of ${plural(items.length, noun)}, ` : "";
  write(byId(id).querySelector(".note"), `${some}whole run`);
}
