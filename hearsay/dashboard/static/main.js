// Holds what the page knows and what the user chose, and draws the page when either changes.

import { drawAnswers } from "./answers.js";
import { drawChoices } from "./choices.js";
import { bindControls } from "./controls.js";
import { drawCurves } from "./curves.js";
import { byId } from "./dom.js";
import { drawEnergy } from "./energy.js";
import { Frames } from "./frames.js";
import { stylesOf } from "./lines.js";
import { drawLinks } from "./links.js";
import { drawMap } from "./map.js";
import { drawHeader, drawNotes, drawTotals } from "./overview.js";
import { chooseRuns, drawRuns, withShortLabels } from "./runs.js";
import { drawSettings } from "./settings.js";
import { openSource } from "./source.js";
import { drawSweep, withStatus } from "./sweep.js";
import { drawTimeline } from "./timeline.js";
import { drawTraffic } from "./traffic.js";
import { drawWaiting } from "./waiting.js";
import { drawVerdicts } from "./verdicts.js";

/** While a run goes on: share of the time for drawing map, charts and tables, and their longest pause. */
const MAX_SHARE = 0.025;
const MAX_PAUSE_MS = 3000;

const known = {
  index: null,
  runs: new Map(),
  sweeps: new Map(),
  frames: null,
  followed: [],
  connection: "open",
};
/** null: the page chooses. For `round` that is the newest one. */
const view = {
  ...readAddress(),
  metric: null,
  round: null,
  span: null,
  device: null,
  omitted: [],
  stage: "train",
  clock: null,
  decision: "sends",
  hasAllRows: false,
};
/** Numbers the documents, since a server that is started again counts its versions anew. */
let version = 0;
let isDue = false;
let detailsDueMs = 0;
let timer;

const source = openSource({
  index(index) {
    known.index = withShortLabels(index);
    // The page stays with its first run. With `--live`, that is the one which starts after the server.
    if (view.run === null && index.runs.length > 0 && !index.runs[0].is_earlier) {
      view.run = chooseRuns(known.index, view).shown;
      history.replaceState(null, "", addressOf(view));
    }
    follow();
    redraw();
  },
  run(run) {
    const isOneOfMany = known.runs.get(run.id)?.frame && (run.status === "running" || run.reading !== null);
    known.runs.set(run.id, { ...run, version: ++version });
    if (run.id === known.frames?.id && run.frame) known.frames.add(run.frame);
    if (isOneOfMany) refresh();
    else redraw();
  },
  sweep(sweep) {
    known.sweeps.set(sweep.id, { ...sweep, version: ++version });
    redraw();
  },
  connection(state) {
    known.connection = state;
    redraw();
  },
});

/** The address keeps what is worth a bookmark. */
function readAddress() {
  const address = new URLSearchParams(location.hash.slice(1));
  const compared = address.has("with") ? address.getAll("with") : null;
  return { run: address.get("run"), compared, axis: address.get("axis") ?? "round" };
}

function addressOf({ run, compared, axis }) {
  const pairs = [["run", run], ...(compared ?? []).map((id) => ["with", id]), ["axis", axis]];
  return `#${new URLSearchParams(pairs.filter(([, value]) => value !== null))}`;
}

/** Change what the user chose. Another run gets an entry in the browser's history, so that Back returns. */
function choose(changes) {
  const isAnotherRun = "run" in changes && changes.run !== readAddress().run;
  Object.assign(view, changes);
  if (["run", "compared", "axis"].some((key) => key in changes)) {
    history[isAnotherRun ? "pushState" : "replaceState"](null, "", addressOf(view));
    follow();
  }
  redraw();
}

function follow() {
  const { shown, compared } = chooseRuns(known.index, view);
  if (shown !== known.frames?.id) {
    known.frames = shown ? new Frames(source, shown, redraw) : null;
    if (known.runs.get(shown)?.frame) known.frames.add(known.runs.get(shown).frame);
    Object.assign(view, { metric: null, round: null, span: null, device: null, omitted: [] });
  }
  const ids = [...new Set([shown ?? [], compared].flat())];
  if (JSON.stringify(ids) === JSON.stringify(known.followed)) return;
  known.followed = ids;
  source.follow(ids);
}

/** Draw everything: the user has chosen something, or news must not wait. */
function redraw() {
  detailsDueMs = 0;
  refresh();
}

/** Draw before the next paint, once however much has changed. A hidden tab does not paint, and costs little. */
function refresh() {
  if (isDue) return;
  isDue = true;
  requestAnimationFrame(() => {
    isDue = false;
    draw();
  });
}

function draw() {
  const { shown, compared, isSweep } = chooseRuns(known.index, view);
  byId("content").classList.toggle("sweep", Boolean(isSweep));
  if (isSweep) {
    const sweep = known.sweeps.has(shown) ? withStatus(known.sweeps.get(shown), known.index) : undefined;
    drawHeader(known.index, shown, sweep, known.connection);
    byId("content").hidden = !sweep?.runs;
    if (sweep?.runs) drawSweep(sweep, view, choose, redraw);
    return;
  }
  const run = known.runs.get(shown);
  drawHeader(known.index, shown, run, known.connection, view.run);
  byId("content").hidden = !run?.frame;
  if (!run?.frame) return;
  drawAnswers(run, choose);
  drawTotals(run);
  drawNotes(run);
  drawSettings(run);
  drawRuns(known.index, shown, compared, choose);

  // The browser may share its processors with the devices, so the costly parts pause between two drawings.
  const begunMs = performance.now();
  clearTimeout(timer);
  if (begunMs < detailsDueMs) {
    timer = setTimeout(refresh, detailsDueMs - begunMs);
    return;
  }
  drawDetails(run, compared);
  detailsDueMs = performance.now() + Math.min(MAX_PAUSE_MS, (performance.now() - begunMs) / MAX_SHARE);
}

function drawDetails(run, compared) {
  // Frames are large. While a run goes on, they are fetched again only for a round that the slider lacks.
  if (run.reading === null && (run.status !== "running" || !known.frames.wereFetchedUpTo(view.round ?? 0))) {
    known.frames.complete(run.version);
  }
  const frames = known.frames.upTo(view.round);
  const span = view.span ?? (run.moves ? "round" : "run");
  drawControls(run, frames.at(-1), span);
  drawEnergy(run, view); // first, since the timeline takes its room if it is hidden
  drawMap(run, frames, { ...view, span }, choose);
  drawVerdicts(run);
  drawChoices(run, frames, view);
  drawTimeline(run, frames, view);
  drawLinks(run, frames.at(-1), { ...view, span });
  drawWaiting(run);
  drawTraffic(run, view);
  const entries = compared.map((id) => known.index.runs.find((entry) => entry.id === id));
  const styles = stylesOf(compared);
  const lines = entries.map(({ id, label }) => ({ label, style: styles.get(id), run: known.runs.get(id) }));
  drawCurves(run, lines, view, redraw);
}

const drawControls = bindControls(view, choose);
addEventListener("resize", redraw);
addEventListener("hashchange", () => choose(readAddress()));
source.follow([]);
