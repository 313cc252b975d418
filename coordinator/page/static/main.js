// Holds what the page knows and what the user chose, and draws the page when either changes.

import { drawAnswers } from "./answers.js";
import { bindControls } from "./controls.js";
import { drawCurves } from "./curves.js";
import { byId } from "./dom.js";
import { drawEnergy } from "./energy.js";
import { Frames } from "./frames.js";
import { drawLinks } from "./links.js";
import { drawMap } from "./map.js";
import { drawHeader, drawNotes, drawTotals } from "./overview.js";
import { chooseRuns, drawRuns } from "./runs.js";
import { openSource } from "./source.js";
import { drawTimeline } from "./timeline.js";

const address = new URLSearchParams(location.hash.slice(1));
const known = { index: null, runs: new Map(), frames: null, followed: [], connection: "open" };
/** null: the page chooses. For `round` that is the newest one. */
const view = {
  run: address.get("run"),
  compared: address.has("with") ? address.getAll("with") : null,
  axis: address.get("axis") ?? "round",
  metric: null,
  round: null,
  span: null,
  device: null,
  stage: "train",
};
let isDue = false;

const source = openSource({
  index(index) {
    known.index = index;
    follow();
    redraw();
  },
  run(run) {
    // A server that is started again counts versions anew.
    known.runs.set(run.id, { ...run, version: `${run.version} ${run.status} ${run.rounds}` });
    if (run.id === known.frames?.id && run.frame) known.frames.add(run.frame);
    redraw();
  },
  connection(state) {
    known.connection = state;
    redraw();
  },
});

/** Change what the user chose. The address keeps what is worth a bookmark. */
function choose(changes) {
  Object.assign(view, changes);
  if (["run", "compared", "axis"].some((key) => key in changes)) {
    const pairs = [["run", view.run], ...(view.compared ?? []).map((id) => ["with", id]), [
      "axis",
      view.axis,
    ]];
    history.replaceState(null, "", `#${new URLSearchParams(pairs.filter(([, value]) => value !== null))}`);
    follow();
  }
  redraw();
}

function follow() {
  const { shown, compared } = chooseRuns(known.index, view);
  if (shown !== known.frames?.id) {
    known.frames = shown ? new Frames(source, shown, redraw) : null;
    if (known.runs.get(shown)?.frame) known.frames.add(known.runs.get(shown).frame);
    Object.assign(view, { metric: null, round: null, span: null, device: null });
  }
  const ids = [...new Set([shown ?? [], compared].flat())];
  if (JSON.stringify(ids) === JSON.stringify(known.followed)) return;
  known.followed = ids;
  source.follow(ids);
}

/** Draw once before the next paint, however much has changed. A hidden tab does not paint, and so costs little. */
function redraw() {
  if (isDue) return;
  isDue = true;
  requestAnimationFrame(() => {
    isDue = false;
    draw();
  });
}

function draw() {
  const { shown, compared } = chooseRuns(known.index, view);
  const run = known.runs.get(shown);
  drawHeader(known.index, shown, run, known.connection);
  byId("content").hidden = !run?.frame;
  if (!run?.frame) return;
  // Frames are large. While a run goes on, they are fetched again only when the user has left the newest round.
  const isPast = view.round !== null && !known.frames.covers(view.round);
  if (run.reading === null && (run.status !== "running" || isPast || !known.frames.wereFetched)) {
    known.frames.complete(run.version);
  }
  const frames = known.frames.upTo(view.round);
  const span = view.span ?? (run.moves ? "round" : "run");
  drawAnswers(run);
  drawTotals(run);
  drawNotes(run);
  drawRuns(known.index, shown, compared, choose);
  drawMap(run, frames, { ...view, span }, choose);
  drawLinks(run, frames.at(-1), { ...view, span });
  drawTimeline(run, frames, view);
  drawEnergy(run, view);
  drawControls(run, frames.at(-1), span);
  const entries = compared.map((id) => known.index.runs.find((entry) => entry.id === id));
  drawCurves(run, entries.map(({ id, label }) => ({ label, run: known.runs.get(id) })), view, redraw);
}

const drawControls = bindControls(view, choose);
new ResizeObserver(redraw).observe(document.body);
source.follow([]);
