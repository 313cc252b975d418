// How bad links are, and their table.

import { byId, fill, html, write } from "./dom.js";
import { count, isNumber, percent, plural } from "./format.js";
import { roundsOf } from "./frames.js";

const MAX_ROWS = 25;

/** By the share that fails. Each grade has its own width and dashes on the map, besides its colour. */
export const GRADES = [
  { below: 0.01, name: "< 1 %", tone: "good" },
  { below: 0.05, name: "1–5 %", tone: "warn" },
  { below: 0.2, name: "5–20 %", tone: "warn" },
  { below: 0.95, name: "20–95 %", tone: "bad" },
  { below: Infinity, name: "cut (≥ 95 %)", tone: "bad" },
];

export const gradeOf = (failed) => GRADES.findIndex(({ below }) => failed < below);

/** Turn columns into one object a link, worst first. `failed` joins lost packets and missing frames. */
export function rowsOf(columns) {
  const names = Object.keys(columns);
  const rows = columns.a.map((_, i) => {
    const row = {};
    for (const name of names) row[name] = columns[name][i];
    row.failed = row.loss === null && !row.missing ? null : Math.max(row.loss ?? 0, row.missing ?? 0);
    return row;
  });
  return rows.toSorted((one, other) => (other.failed ?? -1) - (one.failed ?? -1));
}

/** Return the links that the user asks for. In a round, a device that is gone has none. */
export function chosenLinks(run, frame, { span, device }) {
  const isPresent = ({ a, b }) => frame.state[a] === "alive" && frame.state[b] === "alive";
  const links = span === "run" ? rowsOf(run.links) : rowsOf(frame.links).filter(isPresent);
  return links.filter(({ a, b }) => device === null || a === device || b === device);
}

export function drawLinks(run, frame, view) {
  // Without a radio, the table has something to say only if a link has failed.
  const hasLosses = run.links.loss.some((loss) => loss > 0);
  byId("links").hidden = !(run.has_radio || hasLosses || run.links.missing.some((share) => share > 0));
  const links = chosenLinks(run, frame, view);
  const countsPackets = run.has_radio || hasLosses;
  const columns = [
    countsPackets && ["loss", "packets lost", percent],
    run.has_radio && ["planned_loss", "expected per attempt", percent],
    ["missing", "frames missing", percent],
    [
      "snr_db",
      run.moves ? "SNR at the start" : "mean SNR",
      (snr) => (isNumber(snr) ? `${snr.toFixed(1)} dB` : "–"),
    ],
    countsPackets && ["packets", "packets sent", count],
  ].filter(Boolean).filter(([key]) => links.some((link) => isNumber(link[key])));
  const rows = links.slice(0, MAX_ROWS).map((link) =>
    html(
      "tr",
      {},
      html(
        "th",
        { scope: "row" },
        `${link.a} – ${link.b}`,
        link.is_bad && [" ", html("span", { class: "tag bad" }, "bad")],
      ),
      columns.map(([key, , format]) => html("td", {}, format(link[key]))),
    )
  );
  const head = html(
    "tr",
    {},
    html("th", { class: "prose" }, "link"),
    columns.map(([, name]) => html("th", {}, name)),
  );
  fill(
    byId("links").querySelector("table"),
    links.length === 0
      ? html("caption", {}, "No link was in use.")
      : [html("thead", {}, head), html("tbody", {}, rows)],
  );
  const which = `${links.length > MAX_ROWS ? `${MAX_ROWS} of ` : ""}${plural(links.length, "link")}`;
  const whose = view.device === null ? "" : ` of device ${view.device}`;
  write(
    byId("links").querySelector(".note"),
    `${which}${whose}, ${view.span === "run" ? "whole run" : `round ${roundsOf(frame)}`}`,
  );
}
