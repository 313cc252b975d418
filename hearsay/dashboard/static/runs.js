// Which runs are shown and compared, and their table.

import { byId, html, refill, write } from "./dom.js";
import { count, number, plural } from "./format.js";
import { MAX_LINES, sampleOf, stylesOf } from "./lines.js";

const COMPARED_AT_FIRST = 6;
const ENDED = ["finished", "stopped", "failed"];
const APART = "†";
let drawn = "";

/** Return the list of runs without a folder that all labels begin with, such as that of a sweep's points. */
export function withShortLabels(index) {
  const [prefix] = index.runs[0]?.label.match(/^[^/]*\//) ?? [""];
  if (!index.runs.every(({ label }) => label.startsWith(prefix))) return index;
  return { ...index, runs: index.runs.map((one) => ({ ...one, label: one.label.slice(prefix.length) })) };
}

/**
 * Return the id of the run or sweep that the page shows, and those of the runs in its charts.
 * At first these are the newest run with its namesakes, or the sweep that it belongs to.
 * Nothing is shown if the chosen run does not exist.
 */
export function chooseRuns(index, view) {
  const entries = index?.runs ?? [];
  // `hearsay resume --live` serves the folder of the run itself, whose id is then a dot.
  const isNamed = ({ id }) => id === view.run || (id === "." && view.run?.split("/").at(-1) === index.folder);
  const sweep = view.run === null ? entries[0]?.sweep : index?.sweeps.find(isNamed)?.id;
  if (sweep) return { shown: sweep, compared: [], isSweep: true };
  const shown = view.run === null ? entries[0] : entries.find(isNamed);
  if (!shown) return { shown: undefined, compared: [] };
  // A few runs of a sweep would misrepresent it.
  const namesakes = entries.filter((entry) => !shown.sweep && !entry.sweep && entry.name === shown.name)
    .map(({ id }) => id).slice(0, COMPARED_AT_FIRST);
  const chosen = (view.compared ?? namesakes).filter((id) => entries.some((entry) => entry.id === id));
  const compared = [...new Set(chosen)].slice(0, MAX_LINES);
  return {
    shown: shown.id,
    compared: compared.includes(shown.id) ? compared : [shown.id, ...compared].slice(0, MAX_LINES),
  };
}

export function drawRuns(index, shown, compared, choose) {
  const card = byId("runs");
  const state = JSON.stringify([index, shown, compared]);
  if (state === drawn) return; // a click is lost if its row is replaced meanwhile
  drawn = state;
  card.hidden = index.runs.length < 2;
  const inCharts = index.runs.filter(({ id }) => compared.includes(id));
  const among = inCharts.length > 1 ? inCharts : index.runs;
  const keys = index.differing.filter((key) => new Set(among.map(({ settings }) => settings[key])).size > 1);
  const { sweep } = index.runs.find(({ id }) => id === shown);
  const isAkin = (entry) => entry.sweep === sweep;
  const scoreNames = [
    ...new Set(index.runs.filter(({ score }) => score !== null).map((one) => one.score_name)),
  ];

  const row = ({ id, label, status, valid, rounds, score, score_name: scoreName, settings, ...more }) => {
    const hasEnded = ENDED.includes(status); // a resumed run may still have its earlier summary
    const scoreText = scoreNames.length < 2 || score === null
      ? number(score)
      : `${scoreName} ${number(score)}`;
    const tabindex = id === shown ? null : -1;
    const place = compared.indexOf(id);
    const box = html("input", {
      type: "checkbox",
      tabindex,
      "data-key": `compare ${id}`,
      "aria-label": `Compare ${label}`,
      checked: place >= 0,
      disabled: id === shown || (place < 0 && compared.length >= MAX_LINES),
      change: () =>
        choose({ run: shown, compared: place < 0 ? [...compared, id] : compared.toSpliced(place, 1) }),
    });
    const show = () => choose({ run: id, compared });
    return html(
      "tr",
      { class: id === shown && "chosen" },
      html(
        "td",
        { class: "prose" },
        html("label", { class: "pick" }, box, place >= 0 && sampleOf(stylesOf(compared).get(id))),
      ),
      html(
        "th",
        { scope: "row" },
        html("button", {
          type: "button",
          class: "plain",
          tabindex,
          "data-key": `show ${id}`,
          "aria-current": id === shown && "true",
          click: show,
        }, label),
      ),
      html("td", { class: "prose" }, hasEnded && valid === false ? `${status}, invalid` : status),
      html("td", {}, count(hasEnded ? rounds : null)),
      html("td", {}, hasEnded ? scoreText + (more.learned_apart ? APART : "") : number(null)),
      keys.map((key) => html("td", { class: "prose setting" }, settings[key] || "–")),
    );
  };
  refill(
    card.querySelector("table"),
    html(
      "thead",
      {},
      html(
        "tr",
        {},
        ["plot", "run", "status"].map((name) => html("th", { class: "prose" }, name)),
        html("th", {}, "rounds done"),
        html("th", {}, scoreNames.length === 1 ? scoreNames[0] : "score"),
        keys.map((key) => html("th", { class: "prose setting" }, key === "rounds" ? "rounds planned" : key)),
      ),
    ),
    html(
      "tbody",
      { keydown: moveFocus },
      index.runs.toSorted((one, other) => isAkin(other) - isAkin(one)).map(row),
    ),
  );
  write(
    card.querySelector(".note"),
    [
      `${compared.length} of ${plural(index.runs.length, "run")} plotted`,
      index.runs.some((one) => one.learned_apart) && `${APART} its devices did not learn together`,
    ].filter(Boolean).join(" · "),
  );
}

/** Tab stops only at the shown run, so that a long list is quickly passed. The arrow keys reach the others. */
function moveFocus(event) {
  const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -2, ArrowDown: 2 }[event.key];
  if (!step) return;
  event.preventDefault();
  const controls = [...event.currentTarget.querySelectorAll("[data-key]")]; // two in each row
  let place = controls.indexOf(event.target) + step;
  while (controls[place]?.disabled) place += step;
  controls[place]?.focus();
}
